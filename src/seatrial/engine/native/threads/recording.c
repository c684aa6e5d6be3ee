/* The digest of the execution, and its end.
 *
 * The digest covers the time, thread, number, arguments and result of each call, every byte written, and the final
 * files. What a program reads was either written during the run, or is an input.
 */
#include "threads/threads.h"
#include "files/files.h"
#include "holds/holds.h"
#include "inspection/debugger.h"
#include "inspection/inspection.h"
#include "network/network.h"
#include "sandbox/sandbox.h"

#define CHECKPOINT_NS (100 * MILLISECOND)
#define BEGINNING_NS (10 * SECOND)

static u64 hash, calls, next_checkpoint;

void digest(const void *data, size_t size) {
    for (size_t at = 0; at < size; at += sizeof(u64)) {
        u64 word = 0;
        memcpy(&word, (const char *)data + at, MIN(sizeof word, size - at));
        hash = mix(hash, word);
    }
}

void digest_written(const void *data, size_t size) {
    digest(data, size);
    log_written(data, size);
}

/* Forget how the harness has started, which depends on where and how it is installed. */
void begin_recording(void) {
    NOW = (NOW / BEGINNING_NS + 1) * BEGINNING_NS;
    hash = calls = shared->phase = 0;
    EACH_THREAD(t) t->cpu_time = t->process->cpu_time = 0;
    seed_streams(~options.seed);
    begin_pace();
    report("begin");
}

void record_call(const Thread *t, const Call *call, long result) {
    if (NOW >= next_checkpoint) {
        report("checkpoint %lu %016lx", NOW / CHECKPOINT_NS * CHECKPOINT_NS, hash);
        next_checkpoint = (NOW / CHECKPOINT_NS + 1) * CHECKPOINT_NS;
    }
    /* The size of a listing changes with any unrelated file. If a program reacts to that, its later calls show it. */
    u64 event[] = {NOW, t->tid, call->number, call->number == SYS_getdents64 ? MIN(result, 1) : result};
    digest(event, sizeof event);
    calls++;
    log_call(t, call, result);
}

/* End the run. `how` is "exited", "until", "deadlock", "costly", "polling", "interrupted" or "failed". */
_Noreturn void finish(const char *how, int status) {
    signal(SIGALRM, SIG_IGN);
    end_debugging();
    if (!strcmp(how, "exited")) digest_final_files();
    if (!export_files()) {
        report("failure cannot copy the run's files to %s: %s", options.export, strerror(errno));
        how = "failed";
    }
    report_pace();
    report_visits();
    report_spins();
    report_contacts();
    report("end %s %d %lu %lu %016lx", how, status, shared ? NOW : 0, calls, hash);
    bool written = close_report();
    written &= close_call_log();
    written &= close_capture();
    written &= close_flow();
    end_processes();
    _exit(written && strcmp(how, "failed") ? 0 : ENGINE_FAILED);
}

/* End the run because its first process has ended. */
_Noreturn void finish_with(int wait_status) {
    if (WIFSIGNALED(wait_status)) report("killed %d", WTERMSIG(wait_status));
    finish("exited", WIFEXITED(wait_status) ? WEXITSTATUS(wait_status) : 128 + WTERMSIG(wait_status));
}
