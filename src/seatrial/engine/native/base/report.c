/* The report that execution.py reads, which has one record on each line. */
#include "base/base.h"

#include <stdarg.h>

static FILE *report_file;
static void (*on_failure)(void);

/* `fail` calls `end_failed_run`, which must not return. */
void open_report(const char *path, void (*end_failed_run)(void)) {
    on_failure = end_failed_run;
    report_file = fopen(path, "we");
    if (report_file) return;
    perror(path);
    exit(ENGINE_FAILED);
}

void report(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vfprintf(report_file, format, arguments);
    va_end(arguments);
    fputc('\n', report_file);
}

void flush_report(void) {
    MUST(!fflush(report_file));
}

void report_input(const char *path) {
    if (!strchr(path, '\n')) report("input %s", path);
}

bool close_report(void) {
    return !fclose(report_file);
}

_Noreturn void fail(const char *format, ...) {
    char message[1024];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(message, sizeof message, format, arguments);
    va_end(arguments);
    for (char *end = strchr(message, '\n'); end; end = strchr(end, '\n')) *end = ' ';
    report("failure %s", message);
    on_failure();
    abort();
}
