/* Holds one thread of a node at a site, while its other threads run on.
 *
 * A site is a system call or a read of the wall clock, together with its callers if the program keeps frame pointers,
 * and with the template of its file name or log line, or the size class of its message. Without callers, a file
 * operation is distinguished by the thread's previous one, so the first write to a new file is a site of its own.
 *
 * A visit stops the thread with a chance of gain / (visits per watch) / (1 + holds), so a rare site is held about as
 * often as a frequent one. The gain of each kind adapts until most watches hold a thread. Visits count from the first
 * watch on. With high chances, the first sites of a long path would take every hold. So each watch also draws a limit
 * for the chance, which falls with the number of known sites.
 *
 * A basic block is a site too, but preemption.c chooses among those.
 */
#include "holds/holds.h"
#include "calls/calls.h"
#include "files/files.h"

#include <ctype.h>

#define FRAMES_MIN 3 /* A shorter chain of frames is probably other data. */
#define FRAMES_MAX 10
#define STACK_WORDS 1024
#define TEXT_BYTES 120
#define LOG_BYTES 300
#define SITES_MAX 100000
#define WATCHES 64
#define GAIN_MIN (MILLION / 1000)
#define GAIN_MAX (1000 * MILLION)
#define RARITY_MIN 3 /* At most one visit in this many holds a thread. */

/* The order is that of `SITE_KINDS`. */
typedef enum { FILE_SITE, SEND_SITE, RECEIVE_SITE, LOG_SITE, CLOCK_SITE, CODE_SITE, NO_SITE } Kind;

typedef struct {
    u64 visits, holds;
} Site;

typedef struct {
    u64 nodes; /* One bit for each node, or 0 if the watch is not in use. */
    Kind kind;
    uint32_t key; /* If not 0, only this site holds a thread. */
    u64 chance_max;
    bool lacked_gain; /* A higher gain would have raised the chance of a visit. */
    pid_t held;
    char text[2 * TEXT_BYTES];
} Watch;

static Map sites;
static Watch watches[WATCHES];
static size_t watches_used;
static u64 site_counts[NO_SITE];
static u64 periods[NO_SITE]; /* The number of watches during which the visits of each kind were counted. */
/* In millionths. A kind with few sites needs a high gain. */
static u64 gains[NO_SITE] = {
    [FILE_SITE] = MILLION,    [SEND_SITE] = 2 * MILLION,    [RECEIVE_SITE] = 4 * MILLION,
    [LOG_SITE] = MILLION / 4, [CLOCK_SITE] = MILLION / 100,
};

long arm_sites(u64 nodes, u64 kind, u64 key) {
    if (!nodes || kind >= NO_SITE) return -EINVAL;
    size_t id = 0;
    while (id < WATCHES && watches[id].nodes) id++;
    if (id == WATCHES) return -ENOSPC;
    u64 rarity = RARITY_MIN + draw(SCHEDULE, 1 + site_counts[kind] / 3);
    watches[id] = (Watch){.nodes = nodes, .kind = kind, .key = key, .chance_max = MILLION / rarity};
    watches_used = MAX(watches_used, id + 1);
    for (Kind each = 0; each < NO_SITE; each++) periods[each] += each != CLOCK_SITE || kind == CLOCK_SITE;
    if (kind == CODE_SITE && key) arm_by_key(key);
    return id;
}

/* Store "NODE KEY DESCRIPTION" and return its length, which is 0 if no thread is held yet. */
long describe_held_site(const Thread *t, u64 id, u64 address, u64 size) {
    if (id >= WATCHES) return -EINVAL;
    size = MIN(size, strlen(watches[id].text));
    return poke(t, address, watches[id].text, size) ? (long)size : -EFAULT;
}

/* End the watch, and let its thread continue after the delay. */
long release_site(u64 id, u64 delay) {
    if (id >= WATCHES) return -EINVAL;
    Watch *watch = &watches[id];
    u64 *gain = &gains[watch->kind];
    if (watch->held) *gain = MAX(*gain * 4 / 5, GAIN_MIN);
    else if (watch->lacked_gain) *gain = MIN(*gain * 2, GAIN_MAX);
    Thread *held = watch->held ? find_thread(watch->held) : NULL;
    if (held) delay_thread(held, CALL_HELD, NOW + delay);
    watch->nodes = 0;
    return 0;
}

static Watch *find_watch(int node, Kind kind) {
    if (node >= 64) return NULL;
    for (Watch *watch = watches; watch < watches + watches_used; watch++)
        if (watch->nodes >> node & 1 && watch->kind == kind && !watch->held) return watch;
    return NULL;
}

/* A clock read costs a stop, so it is a site only while it is watched. */
bool stops_at_clock(int node) {
    return find_watch(node, CLOCK_SITE);
}

/* Return a hash of the return addresses in a chain of frames, or 0 if there is no such chain. */
static u64 hash_callers(const Thread *t, u64 frame) {
    u64 stack[STACK_WORDS], hash = 0;
    struct iovec local = {stack, sizeof stack}, remote = {(void *)frame, sizeof stack};
    ssize_t size = process_vm_readv(t->tid, &local, 1, &remote, 1, 0);
    size_t words = MAX(size, 0) / sizeof *stack, depth = 0;
    for (size_t at = 0; at + 1 < words && depth < FRAMES_MAX; at = (stack[at] - frame) / sizeof *stack) {
        hash = mix(hash, stack[at + 1]);
        depth++;
        if (stack[at] <= frame + at * sizeof *stack) break;
    }
    return depth >= FRAMES_MIN ? hash : 0;
}

/* Copy the start of the first line, with * in place of each word that has a digit. */
void make_template(const char *text, char *template, size_t capacity) {
    size_t used = 0;
    while (*text && *text != '\n') {
        size_t size = 0;
        while (isalnum((unsigned char)text[size])) size++;
        size = MAX(size, 1);
        bool varies = strcspn(text, "0123456789") < size || !isprint((unsigned char)*text);
        size_t kept = varies ? 1 : size;
        if (used + kept >= capacity) break;
        memcpy(template + used, varies ? "*" : text, kept);
        used += kept;
        text += size;
    }
    template[used] = 0;
}

static bool is_socket(const char *path) {
    return !strncmp(path, "socket:", strlen("socket:"));
}

/* Runtimes write such files at every start, and no data depends on them. */
static bool is_scratch(const char *path) {
    return !strncmp(path, "/proc/", strlen("/proc/")) || !strncmp(path, "/dev/", strlen("/dev/")) ||
           strstr(path, "/hsperfdata_");
}

static Kind classify_send(u64 size, char *text) {
    u64 limit = 16;
    while (limit < MIN(size, UINT32_MAX)) limit *= 2;
    snprintf(text, TEXT_BYTES, "of up to %lu bytes", limit);
    return SEND_SITE;
}

/* Return the kind of the thread's call, and describe the call's object in `text`. */
static Kind classify(const Thread *t, char *text) {
    const u64 *args = t->call.args;
    long number = t->call.number;
    FileOperation operation;
    if (number == SYS_sendto) return classify_send(args[2], text);
    if (number == SYS_sendmsg) return SEND_SITE;
    if (number == SYS_recvfrom || number == SYS_recvmsg) return RECEIVE_SITE;
    if (number == SYS_read || number == SYS_readv)
        return descriptor_path(t, args[0], operation.path) && is_socket(operation.path) ? RECEIVE_SITE : NO_SITE;
    if (number == SYS_write && (args[0] == STDOUT_FILENO || args[0] == STDERR_FILENO)) {
        char line[LOG_BYTES + 1] = "";
        if (!peek(t, args[1], line, MIN(args[2], LOG_BYTES))) return NO_SITE;
        make_template(line, text, TEXT_BYTES);
        return LOG_SITE;
    }
    if (decode_file_operation(t, &operation)) {
        if (is_scratch(operation.path)) return NO_SITE;
        make_template(strrchr(operation.path, '/') + 1, text, TEXT_BYTES);
        return FILE_SITE;
    }
    if (!is_socket(operation.path)) return NO_SITE;
    return number == SYS_write ? classify_send(args[2], text) : SEND_SITE;
}

bool watches_code(int node) {
    return find_watch(node, CODE_SITE);
}

/* Called at a block. Return whether a watch now holds the thread, which it does if the block has its key. A watch
 * without a key takes the first chosen block. */
bool hold_in_code(Thread *t, uint32_t key, uint32_t offset, bool is_chosen) {
    int node = t->process->node;
    Watch *watch = find_watch(node, CODE_SITE);
    if (!watch || !(watch->key ? watch->key == key : is_chosen)) return false;
    watch->held = t->tid;
    delay_thread(t, CALL_HELD, NEVER);
    snprintf(watch->text, sizeof watch->text, "%d %08x the block at %#x", node, key, offset);
    return true;
}

static Site *find_site(Kind kind, uint32_t key) {
    Site *site = map_get(&sites, 0, key);
    if (site || sites.count >= SITES_MAX) return site;
    site = allocate(sizeof *site);
    map_put(&sites, 0, key, site);
    site_counts[kind]++;
    return site;
}

static u64 chance_of(const Watch *watch, const Site *site, uint32_t key) {
    if (watch->key) return watch->key == key ? MILLION : 0;
    return MIN(gains[watch->kind] * periods[watch->kind] / site->visits / (1 + site->holds), watch->chance_max);
}

/* Called when a thread has arrived at a call. */
void visit_site(Thread *t) {
    int node = t->process->node;
    if (!watches_used || !node || t->call.held_until) return;
    char text[TEXT_BYTES] = "";
    bool is_clock = t->call.number == SYS_sched_yield && t->call.args[0] == AT_WALL_CLOCK;
    Kind kind = is_clock ? CLOCK_SITE : classify(t, text);
    if (kind == NO_SITE) return;
    u64 call = t->call.number;
    for (const char *letter = text; *letter; letter++) call = mix(call, *letter);
    u64 context = hash_callers(t, is_clock ? t->call.args[1] : FP(t->regs));
    if (!context && kind == FILE_SITE) context = t->last_file_call;
    if (kind == FILE_SITE) t->last_file_call = call;
    uint32_t key = mix(mix(0, context), call) | 1;
    Site *site = find_site(kind, key);
    if (!site) return;
    site->visits++;
    Watch *watch = find_watch(node, kind);
    if (!watch) return;
    u64 chance = chance_of(watch, site, key);
    watch->lacked_gain |= chance < watch->chance_max;
    if (draw(SCHEDULE, MILLION) >= chance) return;
    site->holds++;
    watch->held = t->tid;
    delay_thread(t, CALL_HELD, NEVER);
    const char *name = is_clock ? "clock_gettime" : call_name(t->call.number);
    snprintf(watch->text, sizeof watch->text, "%d %08x %s %s", node, key, name, text);
}
