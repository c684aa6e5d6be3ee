/* The registers, instructions and debug registers of x86-64. See arch.h. */
#include "threads/threads.h"

#define CODE_SEGMENT_64 0x33
#define PUSHF 0x9c
#define DEBUG_REGISTER(number) (offsetof(struct user, u_debugreg) + (number) * sizeof(u64))
#define DEBUG_STATUS DEBUG_REGISTER(6)
#define DEBUG_CONTROL DEBUG_REGISTER(7)

bool get_registers(pid_t tid, Regs *regs) {
    return !ptrace(PTRACE_GETREGS, tid, 0, regs);
}

bool set_registers(pid_t tid, const Regs *regs) {
    return !ptrace(PTRACE_SETREGS, tid, 0, regs);
}

bool get_vectors(pid_t tid, Vectors *vectors) {
    return !ptrace(PTRACE_GETFPREGS, tid, 0, vectors);
}

u64 get_pc(pid_t tid) {
    return ptrace(PTRACE_PEEKUSER, tid, offsetof(Regs, rip), 0);
}

void set_pc(pid_t tid, u64 pc) {
    ptrace(PTRACE_POKEUSER, tid, offsetof(Regs, rip), pc);
}

bool is_32_bit(pid_t tid) {
    return ptrace(PTRACE_PEEKUSER, tid, offsetof(Regs, cs), 0) != CODE_SEGMENT_64;
}

/* fxsave has one bit for each x87 register in use. gdb expects two, which are both set if it is empty. */
static uint32_t x87_tags(unsigned in_use) {
    uint32_t tags = 0;
    for (int i = 0; i < 8; i++)
        if (!(in_use & 1u << i)) tags |= 3u << 2 * i;
    return tags;
}

/* The order is gdb's default for x86-64 Linux. */
size_t pack_for_gdb(const Regs *r, const Vectors *f, char *data) {
    u64 general[] = {r->rax, r->rbx, r->rcx, r->rdx, r->rsi, r->rdi, r->rbp, r->rsp, r->r8,
                     r->r9,  r->r10, r->r11, r->r12, r->r13, r->r14, r->r15, r->rip};
    uint32_t segments[] = {r->eflags, r->cs, r->ss, r->ds, r->es, r->fs, r->gs};
    uint32_t x87_control[] = {f->cwd, f->swd, x87_tags(f->ftw), f->rip >> 32, f->rip, f->rdp >> 32, f->rdp, f->fop};
    u64 system[] = {r->orig_rax, r->fs_base, r->gs_base};
    char *end = mempcpy(data, general, sizeof general);
    end = mempcpy(end, segments, sizeof segments);
    for (int i = 0; i < 8; i++) end = mempcpy(end, f->st_space + 4 * i, 10);
    end = mempcpy(end, x87_control, sizeof x87_control);
    end = mempcpy(end, f->xmm_space, sizeof f->xmm_space);
    end = mempcpy(end, &f->mxcsr, sizeof f->mxcsr);
    end = mempcpy(end, system, sizeof system);
    return end - data;
}

long entered_call(const Regs *regs) {
    return regs->orig_rax;
}

unsigned long long *call_argument(Regs *r, int index) {
    return (unsigned long long *[]){&r->rdi, &r->rsi, &r->rdx, &r->r10, &r->r8, &r->r9}[index];
}

bool replace_call(pid_t tid, Regs *regs, long number) {
    regs->orig_rax = number;
    return set_registers(tid, regs);
}

long get_result(pid_t tid) {
    return ptrace(PTRACE_PEEKUSER, tid, offsetof(Regs, rax), 0);
}

size_t pause_size(const unsigned char *code) {
    return code[0] == 0xf3 && code[1] == 0x90 ? 2 : 0;
}

/* The instructions syscall and pushf would show the trap flag to the program. */
size_t unsteppable_size(const unsigned char *code) {
    if (code[0] == PUSHF) return 1;
    return is_system_call(code) ? SYSCALL_BYTES : 0;
}

static bool is_indirect_call(const unsigned char *code) {
    return code[0] == 0xff && (code[1] & 0x38) == 0x10;
}

bool ends_with_call(const unsigned char code[CALL_BYTES_MAX]) {
    if (code[CALL_BYTES_MAX - 5] == 0xe8) return true;
    static const size_t lengths[] = {2, 3, 4, 6, 7};
    for (size_t i = 0; i < LENGTH(lengths); i++)
        if (is_indirect_call(code + CALL_BYTES_MAX - lengths[i])) return true;
    return false;
}

/* A single step changes the effect of no other instruction. */
bool emulate_step(const Thread *t, const Regs *regs) {
    (void)t, (void)regs;
    return false;
}

Trap cause_of_trap(pid_t tid) {
    siginfo_t info = {0};
    ptrace(PTRACE_GETSIGINFO, tid, 0, &info);
    if (info.si_code == SI_KERNEL) return TRAP_AT_BREAKPOINT;
    if (info.si_code <= SI_USER) return TRAP_SENT;
    return info.si_code == TRAP_BRKPT ? TRAP_AFTER_CALL : TRAP_AFTER_STEP;
}

/* See "Debug Control Register (DR7)" in volume 3 of Intel's manual. */
bool load_watchpoints(pid_t tid, const Watchpoint *watchpoints, size_t count) {
    u64 control = 0;
    for (size_t i = 0; i < count; i++) {
        const Watchpoint *each = &watchpoints[i];
        u64 access = each->on_reads ? 3 : 1, length = each->size == 8 ? 2 : each->size - 1;
        control |= 1ul << 2 * i | (access | length << 2) << (16 + 4 * i);
        ptrace(PTRACE_POKEUSER, tid, DEBUG_REGISTER(i), each->address);
    }
    ptrace(PTRACE_POKEUSER, tid, DEBUG_STATUS, 0);
    return !ptrace(PTRACE_POKEUSER, tid, DEBUG_CONTROL, control);
}

/* The kernel checks a new address against the register's previous length, so each is left at one byte. */
void unload_watchpoints(pid_t tid, size_t count) {
    u64 single_bytes = 0;
    for (size_t i = 0; i < count; i++) single_bytes |= 1ul << (16 + 4 * i);
    ptrace(PTRACE_POKEUSER, tid, DEBUG_CONTROL, single_bytes);
}

const Watchpoint *find_triggered(pid_t tid, const Watchpoint *watchpoints, size_t count) {
    long status = ptrace(PTRACE_PEEKUSER, tid, DEBUG_STATUS, 0);
    for (size_t i = 0; i < count && status != -1; i++)
        if (status & 1l << i) return &watchpoints[i];
    return NULL;
}

/* The trap follows the access, so only its status has to be cleared. */
bool pass_watchpoint(Thread *t, const Watchpoint *watchpoint) {
    (void)watchpoint;
    return !ptrace(PTRACE_POKEUSER, t->tid, DEBUG_STATUS, 0);
}
