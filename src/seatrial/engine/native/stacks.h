/* The call stacks of the nodes' threads. Reading them does not change an execution. */
#pragma once
#include "engine.h"

typedef struct {
    u64 pc, sp, bp;
    u64 link; /* The link register, which only the innermost frame has, or 0. */
} Registers;

static inline Registers innermost_frame(const Regs *regs) {
    return (Registers){PC(*regs), SP(*regs), FP(*regs), LINK(*regs)};
}

/* A mapping of code. `index` is the address of its file's .eh_frame_hdr, or 0. */
typedef struct {
    u64 start, end, index;
} Module;

typedef struct {
    Module code[256];
    size_t count;
    u64 data; /* The start of the program's variables. */
    /* A copy of the program's .eh_frame and its address, if `read_unindexed_frames` has found one. */
    unsigned char *frames;
    u64 frames_address, frames_size;
} Modules;

/* unwinding.c */
typedef enum { NO_CALLER, BY_TABLE, BY_FRAME_POINTER } Unwound;
Modules list_modules(const Thread *t);
bool read_unindexed_frames(const Thread *t, Modules *modules);
Unwound unwind(const Thread *t, const Modules *modules, Registers *frame);

/* python_stacks.c */
bool is_in_python_runtime(const Thread *t, u64 address);
void report_python_frames(const Thread *t);

/* stacks.c */
void report_stacks(const char *occasion);
void report_stack_of(const Thread *t, const char *occasion);
char *stack_of(const Thread *t);
void report_fatal_signal(const Thread *t, int signal);
