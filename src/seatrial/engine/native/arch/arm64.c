/* The registers, instructions and debug registers of arm64. See arch.h.
 *
 * The encodings are those of chapter C4, "A64 Instruction Set Encoding", in Arm's Architecture Reference Manual.
 */
#include "threads/threads.h"

#include <elf.h>

#define YIELD 0xd503203f
#define WAIT_FOR_EVENT 0xd503205f
#define INSTRUCTION_BARRIER 0xd5033fdf /* Rust and some C libraries use isb to pause. */
#define ZERO_REGISTER 31               /* As the base of an address, this number means SP. */
#define WATCH_USER_CODE 0x5            /* The watchpoint is enabled, for exception level 0. */
#define WATCH_LOADS 0x8
#define WATCH_STORES 0x10
#define WATCHED_BYTES_SHIFT 5

/* The start of the kernel's `struct user_hwdebug_state`. */
typedef struct {
    uint32_t information, padding;
    struct {
        u64 address;
        uint32_t control, padding;
    } slots[WATCHPOINTS_MAX];
} DebugState;

static bool transfer(int request, pid_t tid, long set, const void *data, size_t size) {
    return !ptrace(request, tid, set, &(struct iovec){(void *)data, size});
}

bool get_registers(pid_t tid, Regs *regs) {
    return transfer(PTRACE_GETREGSET, tid, NT_PRSTATUS, regs, sizeof *regs);
}

bool set_registers(pid_t tid, const Regs *regs) {
    return transfer(PTRACE_SETREGSET, tid, NT_PRSTATUS, regs, sizeof *regs);
}

bool get_vectors(pid_t tid, Vectors *vectors) {
    return transfer(PTRACE_GETREGSET, tid, NT_FPREGSET, vectors, sizeof *vectors);
}

u64 get_pc(pid_t tid) {
    Regs regs;
    return get_registers(tid, &regs) ? regs.pc : ~0ul;
}

void set_pc(pid_t tid, u64 pc) {
    Regs regs;
    if (!get_registers(tid, &regs) || regs.pc == pc) return;
    regs.pc = pc;
    set_registers(tid, &regs);
}

bool is_32_bit(pid_t tid) {
    Regs regs;
    struct iovec filled = {&regs, sizeof regs};
    return !ptrace(PTRACE_GETREGSET, tid, NT_PRSTATUS, &filled) && filled.iov_len != sizeof regs;
}

/* gdb expects x0 to x30, sp, pc, 32 bits of the status, v0 to v31, fpsr and fpcr. */
size_t pack_for_gdb(const Regs *regs, const Vectors *vectors, char *data) {
    char *end = mempcpy(data, regs, offsetof(Regs, pstate) + sizeof(uint32_t));
    end = mempcpy(end, vectors, offsetof(Vectors, fpcr) + sizeof vectors->fpcr);
    return end - data;
}

long entered_call(const Regs *regs) {
    return (int)CALL_NUMBER(*regs);
}

unsigned long long *call_argument(Regs *regs, int index) {
    return &regs->regs[index];
}

/* The kernel keeps the call's number outside the registers. x8 stays, because a restarted call needs it. */
bool replace_call(pid_t tid, Regs *regs, long number) {
    return set_registers(tid, regs) && transfer(PTRACE_SETREGSET, tid, NT_ARM_SYSTEM_CALL, &(int){number}, sizeof(int));
}

long get_result(pid_t tid) {
    Regs regs;
    return get_registers(tid, &regs) ? (long)RESULT(regs) : -1;
}

size_t pause_size(const unsigned char *code) {
    Opcode instruction = opcode_at(code);
    bool is_pause = instruction == YIELD || instruction == WAIT_FOR_EVENT || instruction == INSTRUCTION_BARRIER;
    return is_pause ? sizeof instruction : 0;
}

size_t unsteppable_size(const unsigned char *code) {
    return is_system_call(code) ? SYSCALL_BYTES : 0;
}

bool ends_with_call(const unsigned char code[CALL_BYTES_MAX]) {
    Opcode instruction = opcode_at(code + CALL_BYTES_MAX - sizeof instruction);
    return (instruction & 0xfc000000) == 0x94000000 || (instruction & 0xfeff0000) == 0xd63f0000; /* bl, or any blr */
}

static u64 register_value(const Regs *regs, unsigned number) {
    return number == ZERO_REGISTER ? 0 : regs->regs[number];
}

/* A store-exclusive fails after any trap since its load, so a stepped thread would repeat the pair forever and seem to
 * spin. No other thread has run in between, and so the engine makes the store succeed. */
bool emulate_step(const Thread *t, const Regs *regs) {
    Opcode instruction;
    if (!peek(t, regs->pc, &instruction, sizeof instruction)) return false;
    bool is_pair = (instruction & 0xbfe00000) == 0x88200000;
    if (!is_pair && (instruction & 0x3fe00000) != 0x08000000) return false;
    unsigned base = instruction >> 5 & 31, status = instruction >> 16 & 31;
    size_t size = 1ul << (instruction >> 30);
    u64 first = register_value(regs, instruction & 31), second = register_value(regs, instruction >> 10 & 31);
    char data[2 * sizeof(u64)];
    memcpy(mempcpy(data, &first, size), &second, size);
    if (!poke(t, base == ZERO_REGISTER ? regs->sp : regs->regs[base], data, is_pair ? 2 * size : size)) return false;
    Regs after = *regs;
    if (status != ZERO_REGISTER) after.regs[status] = 0;
    after.pc += sizeof instruction;
    return set_registers(t->tid, &after);
}

Trap cause_of_trap(pid_t tid) {
    siginfo_t info = {0};
    ptrace(PTRACE_GETSIGINFO, tid, 0, &info);
    if (info.si_code == TRAP_BRKPT) return TRAP_AT_BREAKPOINT;
    if (info.si_code > SI_USER) return TRAP_AFTER_STEP;
    return info.si_code == SI_USER && !info.si_pid ? TRAP_AFTER_CALL : TRAP_SENT;
}

static bool write_debug_state(pid_t tid, const DebugState *state, size_t count) {
    size_t size = offsetof(DebugState, slots) + count * sizeof *state->slots;
    return transfer(PTRACE_SETREGSET, tid, NT_ARM_HW_WATCH, state, size);
}

/* A slot has an aligned word of 8 bytes, and a mask of the watched bytes in it. */
bool load_watchpoints(pid_t tid, const Watchpoint *watchpoints, size_t count) {
    DebugState state = {0};
    for (size_t i = 0; i < count; i++) {
        const Watchpoint *each = &watchpoints[i];
        uint32_t bytes = ((1u << each->size) - 1) << each->address % sizeof(u64);
        state.slots[i].address = each->address & ~(sizeof(u64) - 1);
        state.slots[i].control =
            bytes << WATCHED_BYTES_SHIFT | WATCH_STORES | (each->on_reads ? WATCH_LOADS : 0) | WATCH_USER_CODE;
    }
    return write_debug_state(tid, &state, count);
}

void unload_watchpoints(pid_t tid, size_t count) {
    write_debug_state(tid, &(DebugState){0}, count);
}

static u64 distance(const Watchpoint *watchpoint, u64 address) {
    u64 last = watchpoint->address + watchpoint->size - 1;
    return address < watchpoint->address ? watchpoint->address - address : address - MIN(address, last);
}

/* The CPU reports some address of the access, which may be wider than the watchpoint. */
const Watchpoint *find_triggered(pid_t tid, const Watchpoint *watchpoints, size_t count) {
    siginfo_t info;
    if (ptrace(PTRACE_GETSIGINFO, tid, 0, &info) || info.si_signo != SIGTRAP || info.si_code != TRAP_HWBKPT)
        return NULL;
    const Watchpoint *nearest = NULL;
    for (const Watchpoint *each = watchpoints; each < watchpoints + count; each++)
        if (!nearest || distance(each, (u64)info.si_addr) < distance(nearest, (u64)info.si_addr)) nearest = each;
    return nearest;
}

/* The trap precedes the access, so the instruction is executed without the watchpoint. If it faults, it does so again
 * when the thread continues. */
bool pass_watchpoint(Thread *t, const Watchpoint *watchpoint) {
    Regs regs;
    if (!get_registers(t->tid, &regs)) return false;
    if (emulate_step(t, &regs)) return true;
    unload_watchpoints(t->tid, 1);
    u64 mask = allow_only_faults(t);
    ptrace(PTRACE_SINGLESTEP, t->tid, 0, 0);
    next_stop(t, false);
    swap_signal_mask(t, mask);
    return load_watchpoints(t->tid, watchpoint, 1);
}
