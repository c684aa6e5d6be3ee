/* The digest of the execution, the optional trace, and the report that execution.py reads.
 *
 * The digest covers the time, thread, number and result of each call, and every byte written. What a program reads was
 * either written during the run, or is an input. The report has one record on each line.
 */
#include "engine.h"

#include <stdarg.h>

#define CHECKPOINT_NS (100 * MILLISECOND)
#define BEGINNING_NS (10 * SECOND)
#define SHOWN_BYTES 96

static FILE *report_file, *trace_file;
static u64 hash, calls, next_checkpoint;
static char shown[SHOWN_BYTES + 1]; /* The start of what the current call wrote, for the trace. */

void open_report(void) {
    report_file = fopen(options.report, "we");
    if (!report_file) {
        perror(options.report);
        exit(ENGINE_FAILED);
    }
    if (options.trace && !(trace_file = fopen(options.trace, "we")))
        fail("cannot write %s: %s", options.trace, strerror(errno));
}

void report(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vfprintf(report_file, format, arguments);
    va_end(arguments);
    fputc('\n', report_file);
}

void report_input(const char *path) {
    if (!strchr(path, '\n')) report("input %s", path);
}

void digest(const void *data, size_t size) {
    for (size_t at = 0; at < size; at += sizeof(u64)) {
        u64 word = 0;
        memcpy(&word, (const char *)data + at, MIN(sizeof word, size - at));
        hash = (hash ^ word) * 0x9e3779b97f4a7c15 + 1;
        hash ^= hash >> 29;
    }
}

void digest_written(const void *data, size_t size) {
    digest(data, size);
    if (!trace_file) return;
    const char *text = data;
    size = MIN(size, SHOWN_BYTES);
    for (size_t i = 0; i < size; i++) shown[i] = text[i] >= ' ' && text[i] <= '~' ? text[i] : '.';
    shown[size] = 0;
}

/* Forget how the harness has started, which depends on where and how it is installed. */
void begin_recording(void) {
    NOW = (NOW / BEGINNING_NS + 1) * BEGINNING_NS;
    hash = calls = 0;
    seed_streams(~options.seed);
    report("begin");
}

static void trace_call(const Thread *t, const Call *call, long result) {
    u64 time = NOW - options.trace_origin;
    fprintf(trace_file, "%lu.%06lu node %d thread %d %s(%#lx, %#lx, %#lx)", time / SECOND, time % SECOND / MICROSECOND,
            t->process->node, t->tid, call_name(call->number), call->args[0], call->args[1], call->args[2]);
    if (result != NO_RESULT) fprintf(trace_file, " = %ld", result);
    fprintf(trace_file, "%s%s\n", *shown ? " " : "", shown);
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
    if (trace_file && NOW >= options.trace_from) trace_call(t, call, result);
    *shown = 0;
}

/* End the run. `how` is "exited", "until", "interrupted" or "failed". */
_Noreturn void finish(const char *how, int status) {
    signal(SIGALRM, SIG_IGN);
    if (!export_files()) {
        report("failure cannot copy the run's files to %s: %s", options.export, strerror(errno));
        how = "failed";
    }
    report("end %s %d %lu %lu %016lx", how, status, shared ? NOW : 0, calls, hash);
    bool written = !fclose(report_file) && !(trace_file && fclose(trace_file));
    _exit(written && strcmp(how, "failed") ? 0 : ENGINE_FAILED);
}

_Noreturn void fail(const char *format, ...) {
    char message[1024];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(message, sizeof message, format, arguments);
    va_end(arguments);
    for (char *end; (end = strchr(message, '\n'));) *end = ' ';
    report("failure %s", message);
    finish("failed", 0);
}

_Noreturn void unsupported(const Thread *t, const char *what) {
    fail("%s made the system call %s%s%s, which the engine does not support", program_name(t),
         call_name(t->call.number), *what ? " with " : "", what);
}
