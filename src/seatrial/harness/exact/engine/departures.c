/* Reports, once each, what a program asked for and did not get. A run that is not VALID lists these reports. */
#include "engine.h"

#define REPORTS_MAX 200

static void report_once(const Thread *t, const char *kind, const char *what) {
    static char reported[REPORTS_MAX][160];
    static size_t count;
    if (count == REPORTS_MAX) return;
    char *text = reported[count];
    snprintf(text, sizeof *reported, "%s %s%s%s", kind, call_name(t->call.number), *what ? " with " : "", what);
    for (size_t i = 0; i < count; i++)
        if (!strcmp(reported[i], text)) return;
    count++;
    report("%s", text);
}

/* Return `result` for a feature that some kernels or file systems lack too, so that a program must manage without. */
long lack(const Thread *t, const char *what, long result) {
    report_once(t, "absent", what);
    return result;
}

/* Return `result` for a request that Linux would have carried out. The program is not to blame for what follows. */
long refuse(const Thread *t, const char *what, long result) {
    report_once(t, "refused", what);
    return result;
}
