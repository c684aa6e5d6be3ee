/* A template is a harness that has started and imported its modules. A run begins with a copy of it, which is cheap.
 *
 * One engine runs the template up to the request PARK, and leaves it stopped. The engine of each run joins its user
 * namespace, and creates all other namespaces anew. A copy therefore inherits the template's memory, and nothing else.
 * A user's command can be a template too (command_template.c).
 */
#include "sandbox/sandbox.h"
#include "calls/calls.h"

#include <linux/capability.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/time.h>

/* A copy is the third process of its PID namespace. The C library remembers the ID, so the template has the same. */
#define HARNESS_PID 3

static bool has_all_capabilities(void) {
    return is_command() && !options.user;
}

/* The template needs these to put a copy into other namespaces. The copy gives them up before it runs. */
bool keep_capabilities(void) {
    if (has_all_capabilities()) return true;
    static const int needed[] = {CAP_SYS_ADMIN, CAP_SYS_CHROOT, CAP_SYS_PTRACE};
    struct __user_cap_header_struct header = {_LINUX_CAPABILITY_VERSION_3, 0};
    struct __user_cap_data_struct sets[_LINUX_CAPABILITY_U32S_3];
    if (syscall(SYS_capget, &header, sets)) return false;
    for (size_t i = 0; i < LENGTH(needed); i++) {
        sets[0].inheritable |= 1 << needed[i];
        if (syscall(SYS_capset, &header, sets)) return false;
        if (prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, needed[i], 0, 0)) return false;
    }
    return true;
}

void skip_to_harness_pid(void) {
    for (pid_t pid = 1; pid < HARNESS_PID - 1;) {
        pid = fork();
        if (!pid) _exit(0);
        MUST(pid > 0 && waitpid(pid, NULL, 0) == pid);
    }
}

/* Leave a process stopped with its saved registers, for another tracer. */
static void hand_over(Thread *t) {
    MUST(replace_call(t->tid, &t->regs, NO_CALL) && !kill(t->tid, SIGSTOP));
    MUST(!ptrace(PTRACE_DETACH, t->tid, 0, 0));
}

/* Trace a process that was handed over, and move it to this process's core. Its next instruction is a call. */
static void take_over(Thread *t) {
    cpu_set_t cores;
    if (!sched_getaffinity(0, sizeof cores, &cores)) sched_setaffinity(t->tid, sizeof cores, &cores);
    MUST(!ptrace(PTRACE_SEIZE, t->tid, 0, TRACED_EVENTS));
    MUST(next_stop(t, false) != EXITED && get_registers(t->tid, &t->regs));
}

/* Keep the template until it dies or the caller asks for the end. Waiting for it passes its CPU time on. */
static _Noreturn void keep_template(void) {
    MUST(write(options.parking, "", 1) == 1);
    signal(SIGALRM, SIG_IGN);
    MUST(!setitimer(ITIMER_REAL, &(struct itimerval){0}, NULL));
    sigset_t awaited;
    sigemptyset(&awaited);
    sigaddset(&awaited, SIGTERM);
    sigaddset(&awaited, SIGCHLD);
    sigprocmask(SIG_BLOCK, &awaited, NULL);
    while (!waitpid(HARNESS_PID, NULL, WNOHANG)) {
        if (stop_requested) kill(HARNESS_PID, SIGKILL);
        if (sigwaitinfo(&awaited, NULL) == SIGTERM) stop_requested = true;
    }
    _exit(0);
}

/* The request returns only in a copy, or in a harness that is no template. */
long park_template(Thread *t) {
    if (!options.parking) return 0;
    if (is_command()) prepare_command_template(t);
    if (threads->next) fail("the harness has started a thread or a process while it imported its modules");
    PC(t->regs) -= SYSCALL_BYTES;
    hand_over(t);
    report("end parked 0 %lu 0 0", NOW);
    flush_report();
    keep_template();
}

static int template_lock; /* Several runs may start at once, but the template can have only one tracer. */

static int join_namespace(const char *name, int kind) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%lu/ns/%s", options.template, name);
    int fd = open(path, O_RDONLY);
    if (fd < 0 || setns(fd, kind)) fail("cannot join the template of the harness: %s", strerror(errno));
    return fd;
}

void join_template(void) {
    template_lock = join_namespace("user", CLONE_NEWUSER);
    close(join_namespace("pid_for_children", CLONE_NEWPID));
}

static long make_call(Thread *t, long number, u64 a, u64 b) {
    long result = inject(t, number, a, b, 0, 0, 0, 0);
    if (result < 0) fail("cannot copy the template of the harness: %s: %s", call_name(number), strerror(-result));
    return result;
}

/* Make a process enter namespaces of the one with the ID `owner`. */
static void enter_namespaces_of(Thread *t, pid_t owner, int kinds) {
    long pidfd = make_call(t, SYS_pidfd_open, owner, 0);
    make_call(t, SYS_setns, pidfd, kinds);
    make_call(t, SYS_close, pidfd, 0);
}

static Thread clone_of(Thread *t, int flags) {
    int status;
    make_call(t, SYS_clone, flags, 0);
    Thread child = {.tid = waitpid(-1, &status, __WALL), .regs = t->regs};
    MUST(child.tid > 0 && WIFSTOPPED(status));
    return child;
}

/* Put a copy of the template into the PID namespace of `engine`. The caller is in that of the template.
 *
 * A process in between dies at once, so that the copy becomes a child of the engine. */
void copy_template(pid_t engine) {
    Thread template = {.tid = HARNESS_PID};
    MUST(!flock(template_lock, LOCK_EX));
    take_over(&template);
    enter_namespaces_of(&template, engine, CLONE_NEWPID);
    Thread between = clone_of(&template, CLONE_VM);
    Thread copy = clone_of(&between, SIGCHLD);
    MUST(!kill(between.tid, SIGKILL) && waitpid(between.tid, NULL, __WALL) == between.tid);
    MUST(inject(&template, SYS_wait4, between.tid, 0, __WALL, 0, 0, 0) == between.tid);
    hand_over(&template);
    MUST(!flock(template_lock, LOCK_UN));
    hand_over(&copy);
}

/* Return the address of a copy of the text in the thread's memory. */
u64 pass_text(const char *text) {
    strcpy((char *)shared->scratch, text);
    return SCRATCH_ADDRESS;
}

static void reopen(Thread *t, int number, const char *path, int flags) {
    make_call(t, SYS_close, number, 0);
    MUST(inject(t, SYS_openat, AT_FDCWD, pass_text(path), flags, 0, 0, 0) == number);
}

static void drop_capabilities(Thread *t) {
    memset(shared->scratch, 0, sizeof shared->scratch);
    shared->scratch[0] = _LINUX_CAPABILITY_VERSION_3;
    make_call(t, SYS_capset, SCRATCH_ADDRESS, SCRATCH_ADDRESS + sizeof(struct __user_cap_header_struct));
}

static void adopt_harness(Thread *t) {
    reopen(t, STDIN_FILENO, "/dev/null", O_RDONLY);
    reopen(t, STDOUT_FILENO, OUTPUT_FILE, O_WRONLY | O_APPEND);
    make_call(t, SYS_dup3, STDOUT_FILENO, STDERR_FILENO);
    make_call(t, SYS_setsid, 0, 0);
}

/* Make the copy the first process of this run, in the state in which `launch` leaves a new program. */
void adopt_copy(void) {
    Thread *t = add_thread(HARNESS_PID, NULL, is_command() ? COMMAND_NODE : 0);
    const char *directory = is_command() ? directory_of_copy(t) : WORK_DIRECTORY;
    take_over(t);
    MUST(!kill(t->tid, SIGCONT));
    enter_namespaces_of(t, getpid(), OWN_NAMESPACES);
    u64 path = SP(t->regs) - 256;
    MUST(poke(t, path, NEW_ROOT, sizeof NEW_ROOT));
    make_call(t, SYS_chroot, path, 0);
    make_call(t, SYS_munmap, VDSO_ADDRESS, VDSO_SIZE + SHARED_SIZE);
    map_vdso(t);
    make_call(t, SYS_chdir, pass_text(directory), 0);
    if (is_command()) adopt_command(t);
    else adopt_harness(t);
    if (!has_all_capabilities()) drop_capabilities(t);
    PC(t->regs) += SYSCALL_BYTES;
    complete_call(t, 0);
}
