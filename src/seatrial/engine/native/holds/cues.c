/* Reports to the harness when a node does something that it has not done for a while. A storm reacts to these cues.
 *
 * A cue is a message on a link that was silent, or a message size, log line or sync that has not occurred recently. Log
 * lines and file names are compared by their templates. exact/cues.py reads the records.
 */
#include "holds/holds.h"
#include "calls/calls.h"
#include "files/files.h"
#include "network/network.h"

#define LOG_BYTES 400
#define HABITS_MAX 100000
#define HOLD_NS (100 * MICROSECOND) /* A fault that the harness injects at once precedes the call. */
#define REPLY_SHARE 8               /* A reply follows a message within this share of the silence. */

typedef enum { MESSAGE_CUE, LOG_CUE, SYNC_CUE } Kind; /* as in `cues.KINDS` */

typedef struct {
    uint32_t kind, node, peer;
    char text[244];
} Cue;

static Bell harness = {.fd = -1};
static u64 silence_ns;
static Map last_times; /* by node and hash of a cue's text */

/* Return a descriptor from which the caller reads cues. Closing it ends the watch. */
long watch_cues(Thread *t, u64 silence) {
    if (harness.fd >= 0) close(harness.fd);
    harness.fd = -1;
    silence_ns = silence;
    return open_bell(t, O_NONBLOCK | O_CLOEXEC, &harness);
}

static void emit(const Cue *cue) {
    io_happened = true;
    if (send(harness.fd, cue, sizeof *cue, MSG_NOSIGNAL) >= 0 || errno == EAGAIN) return;
    close(harness.fd);
    harness.fd = -1;
}

/* Record an occurrence, and return whether it is the first after a silence. */
static bool ends_silence(const Cue *cue) {
    u64 hash = cue->kind;
    for (const char *letter = cue->text; *letter; letter++) hash = mix(hash, *letter);
    u64 *last = map_get(&last_times, cue->node, hash);
    if (!last && last_times.count >= HABITS_MAX) return false;
    if (!last) map_put(&last_times, cue->node, hash, last = allocate(sizeof *last));
    bool was_silent = !*last || NOW - *last >= silence_ns;
    *last = NOW;
    return was_silent;
}

void cue_message(int from, int to, size_t size) {
    if (!from || !to || from == to) return;
    Link *link = link_between(from, to);
    bool was_silent = NOW - link->last_sent >= silence_ns;
    link->last_sent = NOW;
    if (harness.fd < 0) return;
    Cue cue = {.kind = MESSAGE_CUE, .node = from, .peer = to};
    u64 limit = 16;
    while (limit < size) limit *= 4;
    snprintf(cue.text, sizeof cue.text, "sent a message of up to %lu bytes", limit);
    bool has_unusual_size = ends_silence(&cue);
    bool is_reply = NOW - link_between(to, from)->last_delivered < silence_ns / REPLY_SHARE;
    if (was_silent) strcpy(cue.text, is_reply ? "replied after a silence" : "sent a message after a silence");
    if (was_silent || has_unusual_size) emit(&cue);
}

static bool describe_call(const Thread *t, Cue *cue) {
    const u64 *args = t->call.args;
    long number = t->call.number;
    if (number == SYS_write && (args[0] == STDOUT_FILENO || args[0] == STDERR_FILENO)) {
        char line[LOG_BYTES + 1] = "";
        if (!peek(t, args[1], line, MIN(args[2], LOG_BYTES))) return false;
        cue->kind = LOG_CUE;
        make_template(line, cue->text, sizeof cue->text);
        return true;
    }
    char path[PATH_BYTES];
    if (number != SYS_fsync && number != SYS_fdatasync) return false;
    if (!descriptor_path(t, args[0], path) || path[0] != '/') return false;
    cue->kind = SYNC_CUE;
    make_template(strrchr(path, '/') + 1, cue->text, sizeof cue->text);
    return true;
}

/* Called when a thread has arrived at a call. */
void cue_call(Thread *t) {
    if (harness.fd < 0 || !t->process->node || t->call.held_until) return;
    Cue cue = {.node = t->process->node};
    if (!describe_call(t, &cue) || !ends_silence(&cue)) return;
    delay_thread(t, CALL_HELD, NOW + HOLD_NS);
    emit(&cue);
}
