/* Reports, once each, what a program asked for and did not get. A run that is not VALID lists these reports. */
#include "calls/calls.h"

#define REPORTS_MAX 50

typedef struct {
    char texts[REPORTS_MAX][160];
    size_t count;
} Reports;

static Reports absences, refusals;

static void report_once(const Thread *t, Reports *reports, const char *kind, const char *what) {
    if (reports->count == REPORTS_MAX) return;
    char *text = reports->texts[reports->count];
    snprintf(text, sizeof *reports->texts, "%s%s%s", call_name(t->call.number), *what ? " with " : "", what);
    for (size_t i = 0; i < reports->count; i++)
        if (!strcmp(reports->texts[i], text)) return;
    reports->count++;
    report("%s %s", kind, text);
}

/* Return `result` for a feature that some kernels or file systems lack too, so that a program must manage without. */
long lack(const Thread *t, const char *what, long result) {
    report_once(t, &absences, "absent", what);
    return result;
}

/* Return `result` for a request that Linux would have carried out. The program is not to blame for what follows. */
long refuse(const Thread *t, const char *what, long result) {
    report_once(t, &refusals, "refused", what);
    return result;
}

_Noreturn void unsupported(const Thread *t, const char *what) {
    fail("%s made the system call %s%s%s, which the engine does not support", program_name(t),
         call_name(t->call.number), *what ? " with " : "", what);
}
