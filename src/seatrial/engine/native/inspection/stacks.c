/* Reports the call stacks of threads and goroutines, which stacks.py reads. */
#include "inspection/inspection.h"
#include "holds/holds.h"
#include "sandbox/sandbox.h"

#define FRAMES_MAX 160 /* An unoptimized build of Rust has this many frames below a test. */
#define FRAMES_MAX_IN_TRIAL 48
#define GOROUTINES_MAX 100000
#define VARIABLES_BYTES_MAX (16ul << 20)
#define SIGNALS_MAX 1000 /* A runtime may handle any number of segmentation faults. */
#define MUTEX_OWNER 8    /* The offset of the owner's thread ID in glibc's mutex. */
#define BLOCKED_NS_MIN (500 * MILLISECOND)

/* The start of Go's `runtime.g`, which points to itself. Go 1.25 has removed a field before the frame pointer. */
typedef struct {
    u64 stack_low, stack_high, guards[2], panic, deferred, thread;
    u64 sp, pc, self, context, unused, bp, older_bp;
} Goroutine;

/* Write the frames in known programs, the innermost first, or without `modules` only that one. Return whether any
 * lacked call frame information. */
static bool format_frames(const Thread *t, const Modules *modules, Registers frame, char *text) {
    bool has_frame_pointers = false;
    *text = 0;
    for (int depth = 0; depth < (is_command() ? FRAMES_MAX : FRAMES_MAX_IN_TRIAL); depth++) {
        const Code *code = code_at(t->process, frame.pc);
        if (code) text += sprintf(text, " %d:%lu", code->program->number, frame.pc - code->start + code->offset);
        Unwound unwound = modules ? unwind(t, modules, &frame) : NO_CALLER;
        if (unwound == NO_CALLER) break;
        has_frame_pointers |= unwound == BY_FRAME_POINTER;
    }
    return has_frame_pointers;
}

/* Return the thread that holds the mutex for which this one waits, or 0. */
static pid_t lock_owner(const Thread *t) {
    pid_t owner = 0;
    if (t->call.futex) peek(t, t->call.futex + MUTEX_OWNER, &owner, sizeof owner);
    const Thread *other = find_thread(owner);
    return other && other->process == t->process ? owner : 0;
}

static bool report_thread(const Thread *t, const Modules *modules, const char *occasion) {
    Regs regs = t->regs;
    if (!t->in_call) get_registers(t->tid, &regs);
    char frames[32 * FRAMES_MAX];
    bool has_frame_pointers = format_frames(t, modules, innermost_frame(&regs), frames);
    bool has_waited = NOW >= t->call.began + BLOCKED_NS_MIN || !strcmp(occasion, "end");
    bool is_blocked = t->in_call && t->call.deadline == NEVER && has_waited;
    pid_t owner = is_blocked ? lock_owner(t) : 0;
    report("stack %s %d %lu %d %d %d%s", occasion, t->process->node, NOW, t->tid, is_blocked, owner, frames);
    report_python_frames(t);
    if (modules) report_announced_calls(t, 1);
    return has_frame_pointers;
}

void report_stack_of(const Thread *t, const char *occasion, bool with_callers) {
    Modules modules = {0};
    if (t->process->code && with_callers) modules = list_modules(t);
    report_thread(t, with_callers ? &modules : NULL, occasion);
}

/* Return the frames of a thread that is in a call. The caller frees them. */
char *stack_of(const Thread *t) {
    Modules modules = list_modules(t);
    char *frames = allocate(32 * FRAMES_MAX);
    format_frames(t, &modules, innermost_frame(&t->regs), frames);
    return frames;
}

static bool peek_goroutine(const Thread *t, u64 array, u64 index, Goroutine *goroutine) {
    u64 address;
    if (!peek(t, array + index * sizeof address, &address, sizeof address)) return false;
    return peek(t, address, goroutine, sizeof *goroutine) && goroutine->self == address;
}

/* Find the slice `runtime.allgs` by its content, because the program may be stripped. Return its length, or 0. */
static u64 find_goroutines(const Thread *t, u64 variables, u64 *array) {
    u64 words[PAGE_SIZE / sizeof(u64) + 2];
    for (u64 at = 0; at < VARIABLES_BYTES_MAX && peek(t, variables + at, words, sizeof words); at += PAGE_SIZE) {
        for (const u64 *slice = words; slice + 2 < words + LENGTH(words); slice++) {
            u64 length = slice[1], capacity = slice[2];
            Goroutine unused;
            if (slice[0] <= UINT32_MAX || length < 2 || length > capacity || capacity > GOROUTINES_MAX) continue;
            *array = slice[0];
            if (peek_goroutine(t, *array, 0, &unused) && peek_goroutine(t, *array, length - 1, &unused)) return length;
        }
    }
    return 0;
}

/* Report the goroutines that have no thread. */
static void report_goroutines(const Thread *t, const Modules *modules, const char *occasion) {
    u64 array = 0, count = find_goroutines(t, modules->data, &array);
    Goroutine each;
    for (u64 index = 0; index < count && peek_goroutine(t, array, index, &each); index++) {
        u64 bp = each.bp ?: each.older_bp;
        if (each.thread || bp < each.stack_low || bp >= each.stack_high) continue;
        char frames[32 * FRAMES_MAX];
        format_frames(t, modules, (Registers){each.pc, each.sp, bp, 0}, frames);
        report("stack %s %d %lu 0 1 0%s", occasion, t->process->node, NOW, frames);
    }
}

void report_stacks(const char *occasion) {
    EACH_THREAD(t) {
        if (!t->dead && t->announced_calls && !t->process->code) report_stack_of(t, occasion, true);
    }
    EACH_THREAD(leader) {
        if (leader->dead || leader->retired || leader->tid != leader->process->pid || !leader->process->code) continue;
        Modules modules = list_modules(leader);
        bool may_be_go = false;
        EACH_THREAD(t) {
            if (t->process == leader->process && !t->dead) may_be_go |= report_thread(t, &modules, occasion);
        }
        if (may_be_go) report_goroutines(leader, &modules, occasion);
    }
}

static bool is_executable(const Thread *t, u64 address) {
    bool is_found = false;
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; !is_found && next_mapping(maps, &each);)
        is_found = each.start <= address && address < each.end && each.access[2] == 'x';
    fclose(maps);
    return is_found;
}

/* Report a signal's stack once more if it follows a call through a bad pointer, or the program is a static build. */
static void report_cause(const Thread *t, Modules *modules) {
    Regs regs = t->regs;
    if (!t->in_call) get_registers(t->tid, &regs);
    Registers frame = innermost_frame(&regs);
    u64 return_address = frame.link;
    bool is_bad_call = !is_executable(t, frame.pc) && peek(t, frame.sp, &return_address, PUSHED_BYTES);
    if (is_bad_call) frame = (Registers){return_address - 1, frame.sp + PUSHED_BYTES, frame.bp, 0};
    if (read_unindexed_frames(t, modules) || is_bad_call) {
        char frames[32 * FRAMES_MAX];
        format_frames(t, modules, frame, frames);
        report("stack cause %d %lu %d 0 0%s", t->process->node, NOW, t->tid, frames);
    }
    free(modules->frames);
}

/* Called before a signal is delivered. */
void report_fatal_signal(const Thread *t, int signal) {
    static int count;
    u64 fatal = SIGNAL_BIT(SIGSEGV) | SIGNAL_BIT(SIGBUS) | SIGNAL_BIT(SIGILL) | SIGNAL_BIT(SIGFPE) |
                SIGNAL_BIT(SIGTRAP) | SIGNAL_BIT(SIGABRT);
    if (signal >= NSIG || !(SIGNAL_BIT(signal) & fatal) || !t->process->code || ++count > SIGNALS_MAX) return;
    Modules modules = list_modules(t);
    report_thread(t, &modules, "signal");
    report_cause(t, &modules);
}
