/* Starts the first program, and prepares each new program image. */
#include "sandbox/sandbox.h"
#include "calls/calls.h"
#include "files/files.h"
#include "holds/holds.h"

#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/mman.h>
#include <sys/personality.h>
#include <sys/prctl.h>
#include <sys/resource.h>

#define THREADS 4096
#define STACK_BYTES (8 << 20)
#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define IF_EQUAL(value, skip, otherwise) BPF_JUMP(BPF_JMP | BPF_JEQ, value, skip, otherwise)
#define RETURN(action) BPF_STMT(BPF_RET, action)
#define ALLOW(name) IF_EQUAL(SYS_##name, 0, 1), RETURN(SECCOMP_RET_ALLOW)
#define LOAD_HIGH_HALF(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field) + 4)
#define ALLOW_IF_SMALL(name, size)                                                                                     \
    IF_EQUAL(SYS_##name, 0, 6), LOAD_HIGH_HALF(size), IF_EQUAL(0, 0, 3), LOAD(size),                                   \
        BPF_JUMP(BPF_JMP | BPF_JGT, LARGE_MAPPING - PAGE_SIZE, 1, 0), RETURN(SECCOMP_RET_ALLOW),                       \
        RETURN(SECCOMP_RET_TRACE)

/* Go's scheduler asks for 128 events without waiting whenever it has nothing to run, which is a sixth of a node's
 * calls. It needs no stop, because Go never loops on it and treats a hang-up like an error. The C libraries always pass
 * the size of a signal mask, and Go does not. */
#define ALLOW_NETPOLL_OF_GO                                                                                            \
    IF_EQUAL(SYS_epoll_pwait, 0, 8), LOAD(args[2]), IF_EQUAL(128, 0, 5), LOAD(args[3]), IF_EQUAL(0, 0, 3),             \
        LOAD(args[5]), IF_EQUAL(sizeof(u64), 1, 0), RETURN(SECCOMP_RET_ALLOW), RETURN(SECCOMP_RET_TRACE)

/* The allowed calls never block, wake nobody and have reproducible results, so they run without a stop. */
/* clang-format off */
static struct sock_filter filter[] = {
    LOAD(arch), IF_EQUAL(AUDIT_MACHINE, 1, 0), RETURN(SECCOMP_RET_ERRNO | ENOSYS),
    LOAD(nr),
    IF_EQUAL(SYS_mmap, 0, 4),
    LOAD(args[2]), IF_EQUAL(PROT_READ | PROT_EXEC, 0, 1), RETURN(SECCOMP_RET_TRACE), LOAD(nr),
    ALLOW_IF_SMALL(mmap, args[1]), ALLOW_IF_SMALL(mremap, args[2]),
    ALLOW_NETPOLL_OF_GO,
    ALLOW(munmap), ALLOW(mprotect), ALLOW(madvise), ALLOW(brk),
    ALLOW(rt_sigprocmask), ALLOW(rt_sigaction), ALLOW(rt_sigreturn), ALLOW(sigaltstack),
    ALLOW(getpid), ALLOW(gettid), ALLOW(getppid), ALLOW(getuid), ALLOW(geteuid), ALLOW(getgid), ALLOW(getegid),
    ALLOW(lseek), ALLOW(getcwd), ALLOW(set_robust_list), ALLOW(arch_prctl),
    IF_EQUAL(SYS_fcntl, 0, 4),
    LOAD(args[1]), IF_EQUAL(F_SETLKW, 2, 0), IF_EQUAL(F_OFD_SETLKW, 1, 0), RETURN(SECCOMP_RET_ALLOW),
    RETURN(SECCOMP_RET_TRACE),
};
/* clang-format on */

static bool set_limit(int resource, rlim_t value) {
    return !setrlimit(resource, &(struct rlimit){value, value});
}

/* Remove what the first program would inherit from the caller. The stack limit decides where mappings are placed. */
static bool reset_process(void) {
    sigset_t none;
    sigemptyset(&none);
    for (int number = 1; number < NSIG; number++) signal(number, SIG_DFL);
    return !sigprocmask(SIG_SETMASK, &none, NULL) && dup2(open("/dev/null", O_RDONLY), 0) == 0 &&
           dup2(open(OUTPUT_FILE, O_WRONLY | O_APPEND), 1) == 1 &&
           (is_command() ? become_command() : setsid() > 0 && dup2(1, 2) == 2) &&
           !syscall(SYS_close_range, 3, ~0u, 0) && allow_open_files(0, first_limits.files.rlim_cur) &&
           set_limit(RLIMIT_STACK, STACK_BYTES) && set_limit(RLIMIT_CORE, 0) && personality(ADDR_NO_RANDOMIZE) >= 0;
}

/* Linux derives these limits from the host's memory. Few programs read them, so a lower one is tolerated. */
static void fix_other_limits(void) {
    set_limit(RLIMIT_NPROC, THREADS);
    set_limit(RLIMIT_SIGPENDING, THREADS);
    set_limit(RLIMIT_MEMLOCK, 64 << 10);
}

/* Add a setting to a variable with a list. A command keeps the user's own settings, which come later. */
static bool prepend(const char *name, const char *setting) {
    const char *users = is_command() ? getenv(name) : NULL;
    char *list;
    return asprintf(&list, "%s%s%s", setting, users ? ":" : "", users ?: "") >= 0 && !setenv(name, list, 1);
}

/* The check for leaks needs ptrace, which a traced process cannot use on itself. */
static bool configure_sanitizers(void) {
    if (is_command())
        return prepend("ASAN_OPTIONS", "verify_asan_link_order=0") && prepend("LSAN_OPTIONS", "detect_leaks=0");
    return !setenv("ASAN_OPTIONS", "verify_asan_link_order=0", 0) && !setenv("LSAN_OPTIONS", "detect_leaks=0", 0);
}

/* Every JVM reads this variable. */
static bool add_jvm_agent(void) {
    const char *users = getenv("JAVA_TOOL_OPTIONS");
    char *list;
    if (!is_command()) return true;
    return asprintf(&list, "%s%s-agentpath:%s", users ?: "", users ? " " : "", JVM_AGENT_FILE) >= 0 &&
           !setenv("JAVA_TOOL_OPTIONS", list, 1);
}

static _Noreturn void become_program(int gate) {
    char go;
    struct sock_fprog program = {LENGTH(filter), filter};
    fix_other_limits();
    bool is_ready = read(gate, &go, 1) == 1 && (!options.parking || keep_capabilities());
    if (is_ready && reset_process() && hide_cpu() && prepend("LD_PRELOAD", PRELOAD_FILE) && configure_sanitizers() &&
        add_jvm_agent() && trap_counter() && !prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) &&
        !syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program))
        syscall(SYS_execve, options.program, options.command, environ);
    dprintf(2, "cannot prepare the first process (it needs 8 MiB of stack): %s\n", strerror(errno));
    _exit(ENGINE_FAILED);
}

void launch(void) {
    int gate[2];
    MUST(!pipe(gate));
    if (options.parking) skip_to_harness_pid();
    pid_t pid = fork();
    MUST(pid >= 0);
    if (!pid) become_program(gate[0]);
    if (ptrace(PTRACE_SEIZE, pid, 0, TRACED_EVENTS))
        fail("ptrace is denied: %s; set the sysctl kernel.yama.ptrace_scope to 2 or less", strerror(errno));
    Thread *t = add_thread(pid, NULL, is_command() ? COMMAND_NODE : 0);
    MUST(write(gate[1], "", 1) == 1 && !close(gate[0]) && !close(gate[1]));
    MUST(next_stop(t, false) >> 8 == PTRACE_EVENT_SECCOMP);
    note_program(options.program);
    long result = native(t);
    if (result) fail("cannot execute %s: %s", options.program, strerror(-result));
    complete_call(t, 0);
}

/* Make a call in a thread whose next instruction is a system call. */
long inject(Thread *t, long number, u64 a, u64 b, u64 c, u64 d, u64 e, u64 f) {
    Regs regs = t->regs;
    u64 arguments[] = {a, b, c, d, e, f};
    for (size_t i = 0; i < LENGTH(arguments); i++) *call_argument(&regs, i) = arguments[i];
    CALL_NUMBER(regs) = number;
    set_registers(t->tid, &regs);
    for (int stops = 0; stops < 2 && !t->dead;) {
        ptrace(PTRACE_SYSCALL, t->tid, 0, 0);
        if (next_stop(t, false) == SYSCALL_STOP) stops++;
    }
    return get_result(t->tid);
}

void map_vdso(Thread *t) {
    u64 path = SP(t->regs) - 256, flags = MAP_SHARED | MAP_FIXED_NOREPLACE;
    MUST(poke(t, path, VDSO_FILE, sizeof VDSO_FILE));
    long fd = inject(t, SYS_openat, AT_FDCWD, path, O_RDWR, 0, 0, 0);
    MUST(inject(t, SYS_mmap, VDSO_ADDRESS, VDSO_SIZE, PROT_READ | PROT_EXEC, flags, fd, 0) == VDSO_ADDRESS);
    MUST(inject(t, SYS_mmap, SHARED_ADDRESS, SHARED_SIZE, PROT_READ | PROT_WRITE, flags, fd, VDSO_SIZE) ==
         SHARED_ADDRESS);
    inject(t, SYS_close, fd, 0, 0, 0, 0, 0);
}

/* The size of the kernel's own vDSO depends on its version, and would shift all later mappings. */
static void remove_kernel_vdso(Thread *t) {
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; next_mapping(maps, &each);) {
        if (strncmp(each.name, "[vvar", 5) && strcmp(each.name, "[vdso]")) continue;
        u64 size = each.end - each.start;
        if (KERNEL_VDSO_ADDRESS && !strcmp(each.name, "[vdso]")) {
            if (each.start == KERNEL_VDSO_ADDRESS) continue;
            inject(t, SYS_mremap, each.start, size, size, MREMAP_MAYMOVE | MREMAP_FIXED, KERNEL_VDSO_ADDRESS, 0);
        } else {
            inject(t, SYS_munmap, each.start, size, 0, 0, 0, 0);
        }
    }
    fclose(maps);
}

/* Set up what exec has reset, with calls in place of the program's first instruction. */
static void inject_setup(Thread *t) {
    u64 mask = swap_signal_mask(t, ~0ul);
    long code = ptrace(PTRACE_PEEKTEXT, t->tid, PC(t->regs), 0);
    MUST(!ptrace(PTRACE_POKETEXT, t->tid, PC(t->regs), SYSCALL_INSTRUCTION));
    remove_kernel_vdso(t);
    map_vdso(t);
    hide_cpu_from_image(t);
    ptrace(PTRACE_POKETEXT, t->tid, PC(t->regs), code);
    swap_signal_mask(t, mask);
}

/* The kernel has mapped the program and its loader without a call to open. */
static void note_mapped_inputs(const Thread *t) {
    FILE *maps = open_of_process(t->tid, "maps");
    for (Mapping each; next_mapping(maps, &each);) {
        struct stat status;
        if (*each.name != '/' || stat(each.name, &status)) continue;
        note_input(each.name, &status);
        note_path("opened", each.name);
    }
    fclose(maps);
}

void prepare_image(Thread *t) {
    if (is_32_bit(t->tid)) fail("%s is a 32-bit program, which the engine cannot run", program_name(t));
    note_mapped_inputs(t);
    inject_setup(t);
    rewrite_stack(t);
    instrument_image(t);
    drop_timers(t->process, true);
    t->clear_tid = 0;
    EACH_THREAD(other) {
        if (other->vfork_child == t->tid) other->vfork_child = 0;
        if (other != t && other->process == t->process) other->retired = false;
    }
}
