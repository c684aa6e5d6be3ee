/* Directs the holds of a schedule at one subtest of Go (`options.subtest`), while its whole test runs.
 *
 * No visit counts while another subtest runs. The visits therefore have the numbers that they have if the subtest runs
 * alone. A verbose test program writes a heading when a test begins, and when a parallel one continues.
 */
#include "holds/holds.h"

#define BEGINS "=== RUN   "
#define CONTINUES "=== CONT  "

static bool is_in_other_subtest;

/* Return whether a test is `outer`, or one of its subtests at any depth. */
static bool is_within(const char *name, const char *outer) {
    size_t length = strlen(outer);
    return !strncmp(name, outer, length) && (!name[length] || name[length] == '/');
}

static bool runs_with_subtest(const char *name) {
    return is_within(name, options.subtest) || is_within(options.subtest, name);
}

/* Called at each call. A parallel subtest that continues runs beside the chosen one, so it does not end the count. */
void follow_subtests(const Thread *t) {
    if (!options.subtest || t->call.number != SYS_write) return;
    char line[PATH_BYTES] = {0};
    if (!peek(t, t->call.args[1], line, MIN(t->call.args[2], sizeof line - 1))) return;
    line[strcspn(line, "\n")] = 0;
    const char *begun = strstr(line, BEGINS), *continued = strstr(line, CONTINUES);
    if (begun) is_in_other_subtest = !runs_with_subtest(begun + strlen(BEGINS));
    if (continued && runs_with_subtest(continued + strlen(CONTINUES))) is_in_other_subtest = false;
}

bool is_other_subtest_running(void) {
    return is_in_other_subtest;
}
