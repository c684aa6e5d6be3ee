/* What the engine needs from a processor architecture. Each has a header and a source file in arch/.
 *
 * The header defines constants, the type `Vectors`, the function `raw_call`, and the macros PC, SP, FP, GOROUTINE,
 * RESULT and CALL_NUMBER, which name a member of `Regs`. arch/x86_64.h describes them. It uses no function of the C
 * library, because the vDSO and the subreaper include it too.
 */
#pragma once
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <sys/user.h>

typedef uint64_t u64;
typedef struct user_regs_struct Regs;

#if defined(__x86_64__)
#include "arch/x86_64.h"
#elif defined(__aarch64__)
#include "arch/arm64.h"
#else
#error "The engine supports only x86-64 and arm64."
#endif

struct Thread;

/* The registers of a stopped thread. A request fails only if the thread has just been killed. */
#define NO_CALL (-1)
#define GDB_REGISTER_BYTES_MAX (sizeof(Regs) + sizeof(Vectors))
bool get_registers(pid_t tid, Regs *regs);
bool set_registers(pid_t tid, const Regs *regs);
bool get_vectors(pid_t tid, Vectors *vectors);
u64 get_pc(pid_t tid);
void set_pc(pid_t tid, u64 pc);
bool is_32_bit(pid_t tid);
size_t pack_for_gdb(const Regs *regs, const Vectors *vectors, char *data);

/* System calls. `replace_call` sets the registers, and the call that the kernel is about to execute or NO_CALL. */
long entered_call(const Regs *regs);
unsigned long long *call_argument(Regs *regs, int index);
bool replace_call(pid_t tid, Regs *regs, long number);
long get_result(pid_t tid);

/* Instructions. `code` holds at least 8 bytes. */
#define CALL_BYTES_MAX 7
size_t pause_size(const unsigned char *code);
size_t unsteppable_size(const unsigned char *code);
bool ends_with_call(const unsigned char code[CALL_BYTES_MAX]);
bool emulate_step(const struct Thread *t, const Regs *regs);

/* The cause of a thread's SIGTRAP. A step that begins inside a system call first reports that the call has ended. */
typedef enum { TRAP_SENT, TRAP_AT_BREAKPOINT, TRAP_AFTER_STEP, TRAP_AFTER_CALL } Trap;
Trap cause_of_trap(pid_t tid);

/* Hardware watchpoints. Each covers an aligned piece of 1, 2, 4 or 8 bytes. */
#define WATCHPOINTS_MAX 4
typedef struct {
    u64 address, size;
    bool on_reads;
} Watchpoint;
bool load_watchpoints(pid_t tid, const Watchpoint *watchpoints, size_t count);
void unload_watchpoints(pid_t tid, size_t count);
const Watchpoint *find_triggered(pid_t tid, const Watchpoint *watchpoints, size_t count);
bool pass_watchpoint(struct Thread *t, const Watchpoint *watchpoint);

/* Hiding the host's CPU: in the engine, in the first process before its exec, and in each new program. */
void configure_own_cpu(void);
bool hide_cpu(void);
bool trap_counter(void); /* After this, reading the clock faults. An allocator may read it, so do not allocate. */
void hide_cpu_from_image(struct Thread *t);
u64 visible_cpu_features(u64 of_host);
typedef enum { NOT_EMULATED, READ_CPU_PROPERTY, READ_COUNTER } Emulated;
Emulated emulate_instruction(struct Thread *t);
Emulated emulate_replaced(const struct Thread *t, u64 address, const unsigned char *code);
