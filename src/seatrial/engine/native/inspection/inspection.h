/* The parts of the engine that show an execution to the user. None of them changes it. */
#pragma once
#include "network/network.h"

/* call_log.c */
void open_call_log(void);
bool close_call_log(void);
void log_call_entry(const Thread *t);
void log_written(const void *data, size_t size);
void log_call(const Thread *t, const Call *call, long result);

/* capture.c */
typedef struct {
    int node;
    Address address;
} Party;
void open_capture(void);
bool close_capture(void);
void print_address(FILE *out, Address address);
u64 log_sent(const char *kind, Party from, Party to, const void *data, size_t size);
u64 log_segment(const char *kind, const Socket *from, const Socket *to, const void *data, size_t size);
void log_fate(u64 message, bool arrived);
void log_connection(const Socket *client, const Socket *server);
int peer_node(const Socket *socket);

/* core.c */
#define AUXILIARY_BYTES 1024
size_t read_auxiliary_vector(pid_t pid, void *vector);
void write_core(const Thread *leader, int out);

/* inspector.c */
bool should_retry(long result);
double history_seconds(void);
void reach_stop(const Thread *next);
void note_node_start(const Thread *t);

/* flow.c */
void open_flow(void);
bool close_flow(void);
void flow_transfer(const Thread *t, const struct Socket *socket, bool writing, u64 address, struct iovec data);
void flow_write(const Thread *t, int fd, u64 offset, u64 size, bool is_durable);
void flow_truncation(const Thread *t, int fd, u64 size);
void flow_sync(int node, const struct Inode *inode, u64 began);
struct stat flow_status(const char *path);
void flow_unlink(const Thread *t, const char *path, const struct stat *before);
void flow_rename(const Thread *t, const char *path);
void flow_exec(const Thread *t);
void watch_flow_buffer(const Thread *t);
bool is_flows_stop(Thread *t, int stop);

/* Call stacks */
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
void report_stack_of(const Thread *t, const char *occasion, bool with_callers);
char *stack_of(const Thread *t);
void report_fatal_signal(const Thread *t, int signal);
