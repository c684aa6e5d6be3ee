/* The places of a command at the lines that a runtime announces (guest/lines.h). All of them are ranked.
 *
 * Like a breakpoint, a request is no system call for the scheduler or the digest.
 */
#include "holds/holds.h"
#include "guest/lines.h"

#define LINES_MAX (LINE_COUNTERS * 3 / 4)
#define LINES_PER_TURN 4000
#define LINE_NS 50 /* An interpreter needs about this long, so no timeout expires sooner than it could natively. */
#define TEXT_BYTES 1024

/* A line that has been visited. Its texts are in hexadecimal. */
typedef struct Line {
    struct Line *next;
    const LineCounter *counter;
    int number;
    char *function, *file;
} Line;

/* An execution of an interpreter, which the forks of its process share. */
typedef struct Runtime {
    struct Runtime *next;
    const char *language;
    bool has_had_threads, is_announced;
    char *problem; /* In hexadecimal, or NULL. */
} Runtime;

static Line *lines;
static size_t line_count;
static Runtime *runtimes;

/* Called when a process has begun to execute an interpreter. A JVM starts its own threads before it loads the agent. */
void expect_runtime(Process *process, const char *language) {
    process->runtime = allocate(sizeof *runtimes);
    *process->runtime = (Runtime){.next = runtimes, .language = language};
    runtimes = process->runtime;
    process->is_alone = !strcmp(language, "Java");
}

bool announces_lines(const Process *process) {
    return process->runtime && process->runtime->is_announced && !process->runtime->problem;
}

/* Called before each turn of a thread. */
void allow_lines(const Thread *t) {
    shared->counts_lines = is_command() && has_sibling(t) && counts_visits_of(t);
    shared->lines_left = LINES_PER_TURN;
    Runtime *runtime = t->process->runtime;
    if (!runtime) return;
    runtime->has_had_threads |= runtime->is_announced ? shared->counts_lines : t->tid != t->process->pid;
}

/* Return the start of a thread's text in hexadecimal, with its final zero. */
static char *copy_text(const Thread *t, u64 address) {
    char text[TEXT_BYTES + 1] = {0};
    peek_string(t, address, text, TEXT_BYTES);
    size_t size = strlen(text) + 1;
    char *digits = allocate(2 * size + 1);
    for (size_t i = 0; i < size; i++) sprintf(digits + 2 * i, "%02x", (unsigned char)text[i]);
    return digits;
}

static void add_line(const Thread *t, const LineCounter *counter, const Function *function, int number) {
    if (++line_count > LINES_MAX) fail("its threads have run more than %d different lines", LINES_MAX);
    Line *line = allocate(sizeof *line);
    *line = (Line){lines, counter, number, copy_text(t, (u64)function->name), copy_text(t, (u64)function->file)};
    lines = line;
}

/* Return whether the visit gets a hold, which begins when the runtime has released its lock. */
static bool reach_line(Thread *t, u64 address, int number) {
    Function function;
    if (!peek(t, address, &function, sizeof function)) return false;
    Place place = {.where = AT_LINE, .name = "line", .offset = line_key(&function, number)};
    LineCounter *counter = find_line_counter(shared, place.offset);
    if (!counter->key) add_line(t, counter, &function, number);
    counter->key = place.offset;
    note_concurrency();
    t->coming_hold = choose_hold(t, &place, counter->visits, true);
    counter->next_stop = MIN(next_planned_visit(&place, counter->visits), UINT32_MAX);
    return t->coming_hold;
}

static void note_announcement(const Thread *t, u64 problem) {
    if (!t->process->runtime) expect_runtime(t->process, "a runtime");
    t->process->runtime->is_announced = true;
    if (problem) t->process->runtime->problem = copy_text(t, problem);
}

/* Add to the thread's latest stack the calls that its runtime keeps, unless they are fewer than `count_min`. */
void report_announced_calls(const Thread *t, int count_min) {
    Calls calls;
    if (!t->announced_calls || !peek(t, t->announced_calls, &calls, sizeof calls) || calls.count < count_min) return;
    char record[CALLS_MAX * (4 * TEXT_BYTES + 32)] = "", *end = record;
    Function function;
    for (int i = 0; i < MIN(calls.count, CALLS_MAX); i++) {
        if (!peek(t, (u64)calls.lines[i].function, &function, sizeof function)) break;
        char *name = copy_text(t, (u64)function.name), *file = copy_text(t, (u64)function.file);
        end += sprintf(end, " %d:%s:%s", calls.lines[i].line, name, file);
        free(name);
        free(file);
    }
    report("calls %d %d%s", t->tid, calls.awaits_lock, record);
}

bool is_line_request(const Thread *t) {
    return is_command() && t->in_call && t->call.number == SYS_control && t->call.args[0] == LINE_REQUEST;
}

/* Carry out the request at which the thread stands. Return whether its turn ends. */
bool serve_line_request(Thread *t) {
    const u64 *args = t->call.args + 2;
    long result = 0;
    bool ends_turn = false;
    switch (t->call.args[1]) {
    case REACH_LINE: result = reach_line(t, args[0], args[1]); break;
    case AWAIT_HOLD:
        report_announced_calls(t, 2); /* The hold has been reported without its callers. */
        if (t->coming_hold) begin_hold_of(t, t->coming_hold);
        t->coming_hold = NULL;
        ends_turn = true;
        break;
    case END_TURN:
        NOW += LINES_PER_TURN * LINE_NS;
        ends_turn = true;
        break;
    case ANNOUNCE_RUNTIME: note_announcement(t, args[0]); break;
    case ANNOUNCE_ALONE:
        t->process->is_alone = args[0];
        allow_lines(t);
        break;
    case ANNOUNCE_CALLS: t->announced_calls = args[0]; break;
    default: result = -EINVAL;
    }
    complete_call(t, result);
    t->in_call = false;
    return ends_turn;
}

void report_line_visits(void) {
    for (const Line *line = lines; line; line = line->next)
        report("line_visits %lu %u %d %s %s", line->counter->key, line->counter->visits, line->number, line->function,
               line->file);
    for (const Runtime *runtime = runtimes; runtime; runtime = runtime->next) {
        bool lacks_lines = runtime->problem || !runtime->is_announced;
        if (lacks_lines && runtime->has_had_threads)
            report("unheld %s %.15s", runtime->problem ?: "00", runtime->language);
    }
}
