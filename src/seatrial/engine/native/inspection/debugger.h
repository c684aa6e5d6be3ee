/* Debugging one process with gdb, without changing the execution.
 *
 * 1. The scheduler alone decides which thread runs. A request to step a thread waits for that thread's turn.
 * 2. Breakpoints are in memory only while a thread of the process runs its own code, so no child inherits them.
 * 3. gdb cannot write memory or registers, and cannot send or suppress a signal.
 * 4. When the node starts the same program again, gdb sees the new process as an exec of the old one.
 */
#pragma once
#include "threads/threads.h"

/* debugger.c */
void attach_debugger(const Thread *t, int connection);
void continue_thread(const Thread *t, int signal);
bool is_debuggers_stop(const Thread *t, int stop);
bool awaits_debugger(const Thread *t);
void show_signal(const Thread *t, int signal);
void show_exit(pid_t pid, int status);
void show_exec(const Thread *t);
void end_debugging(void);

/* breakpoints.c */
void open_memory(pid_t pid);
ssize_t read_memory(u64 address, void *data, size_t size);
bool add_breakpoint(u64 address);
void remove_breakpoint(u64 address);
bool add_watchpoint(u64 address, u64 size, bool on_reads);
void remove_watchpoint(u64 address, u64 size, bool on_reads);
void arm(const Thread *t, u64 extra);
void disarm(const Thread *t);
bool is_armed_at(u64 address);
u64 triggered_watchpoint(const Thread *t);

/* gdb_protocol.c */
typedef struct {
    bool detached;
    pid_t stepped; /* The thread that is to execute one instruction, or 0. */
    pid_t only;    /* If not 0, gdb expects no event from any other thread. */
} Resumption;
Resumption greet_gdb(const Thread *t, int connection);
Resumption report_stop(const Thread *t, int signal, const char *reason);
Resumption report_exec(const Thread *t, const char *path);
void report_downtime(int status);
void report_exit(int status);
bool gdb_interrupts(void);
