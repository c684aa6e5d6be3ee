/* The traced threads and processes, and the scheduler that runs one of them at a time. */
#pragma once
#include "base/base.h"

extern Shared *shared;
#define NOW (shared->now)

struct Block;

/* A handler returns the call's result, or one of these. */
enum {
    BLOCK = -5000,     /* Attempt the call again when the thread is woken or its deadline has passed. */
    NO_RESULT = -5001, /* The thread has exited, or the kernel will deliver the result. */
};

/* What a signal does to a blocked call. */
typedef enum { INTERRUPTS, RESTARTS, WAITS } OnSignal;

typedef struct {
    struct rlimit files, file_size;
} Limits;

/* Something that a process repeats (loops.c). */
typedef struct {
    u64 key;      /* The descriptor of the calls, or the address of a spin. */
    long call;    /* -1 for a spin. */
    pid_t thread; /* The one that `place` was taken from. */
    bool is_busy;
    u64 began, seen; /* When it was first and last seen running. */
    u64 last;        /* From this time on, it is expected to repeat. */
    u64 count;       /* Its share of the process's `repeats`. */
    const struct Block *place;
} Loop;

typedef struct {
    pid_t pid;
    pid_t subreaper; /* The one that it descends from, or 0. */
    int pidfd, node;
    u64 cpu_time;
    int job_signal; /* The last SIGSTOP or SIGCONT, until the parent has waited for it. */
    bool paused;
    bool leader_first;           /* Linux offers a process's signal to the main thread first. */
    bool is_subreaper;           /* The harness has started it, as the parent of a node's program. */
    bool lacks_spin_place;       /* It has computed for long in code without blocks. */
    bool is_python;              /* Only the processes of a command count. */
    const struct Python *python; /* Its interpreter, once a stack has been read. */
    struct Runtime *runtime;     /* Set if it is a command's interpreter (holds/line_places.c). */
    bool is_alone;               /* Its runtime has reported that all threads but one are its own. */
    struct Program *image;       /* Its program, if that has breakpoints (holds/blocks.c). */
    const struct Code *code;
    u64 hold_debt_until;
    u64 exec_time; /* When it began its current program, or 0 if it runs the harness's. */
    Limits limits;
    Loop spin, *loops; /* It has one of `loops` for each descriptor whose latest call has failed. */
    size_t loop_count;
    u64 repeats, repeats_since; /* The number of its repeated failures since this time. */
    u64 next_round;             /* The time until which the latest round of any of its loops pauses. */
    u64 restless_until;         /* It runs ahead of the clock while the process calls without waiting. */
    u64 charged_computing;      /* Its real CPU time in user mode, as far as pace.c has counted it. */
} Process;

/* The end of a named pipe that a thread has opened. `inode` is 0 if there is none. */
typedef struct {
    ino_t inode;
    int mode, fd;
    bool connected;
} FifoWait;

typedef struct {
    long number;
    u64 args[6];
    bool retrying; /* It has blocked before. */
    bool executed; /* The thread has left the stop before the call. */
    OnSignal on_signal;
    u64 began, deadline;
    u64 mask_address;      /* The signal mask that applies during the call. */
    u64 remainder_address; /* Where an interrupted sleep stores the time that was left. */
    u64 transferred, retries;
    unsigned messages; /* The number that sendmmsg or recvmmsg has completed. */
    u64 futex;         /* The address that the thread waits at. It is 0 after a wake-up. */
    uint32_t futex_bits;
    bool futex_shared;
    FifoWait fifo;
    u64 sync_began;
    struct Inode *synced;
    bool syncs_disk;
    const struct Socket *lingering;
    u64 held_until, rule;  /* The call does not begin before this time, because of this rule or of a site. */
    int error;             /* The error with which a rule fails the call. */
    bool expires_early;    /* Whether its timeout counts as passed, although the clock has not moved. */
    bool is_cut_short;     /* Whether a rule lets the call write only half of its data. */
    struct Object *object; /* The file or socket that a command uses (holds/call_places.c), or NULL. */
} Call;

/* Why a thread must wait although it is not blocked. */
typedef enum {
    WAKING_UP,       /* It has just been woken. */
    REPEATING_CALLS, /* It keeps polling, or repeating a call that fails. */
    SPINNING_IDLY,   /* It spins without a call until another thread acts. */
    STALLED,         /* It has lost the CPU at a call of a trial. */
    PREEMPTED,       /* It is held at a block of a trial (preemption.c). */
    PLANNED_HOLD,    /* It is held in a command (planned_holds.c). */
    CALL_HELD,       /* A rule, a site or a cue keeps its call from beginning (holds/). */
} DelayCause;

typedef struct Thread {
    struct Thread *next;
    pid_t tid, vfork_child;
    Process *process;
    Regs regs;
    Call call;
    int next_node; /* If not 0, the node of the next process that this thread creates. */
    bool in_call, blocked, dead;
    bool signalled;    /* A signal may have arrived since the thread last ran. */
    bool retired;      /* A main thread that has called exit, and waits for the other threads. */
    u64 delayed_until; /* Only `delay_thread` sets this and its cause. */
    DelayCause delay_cause;
    u64 clear_tid, yields, cpu_time;
    u64 empty_polls;    /* The number of its latest calls that polled and found nothing. */
    u64 naps;           /* The number of its very short sleeps since it last did anything but wait. */
    u64 restless_calls; /* The number of its calls since it last waited or moved data. */
    u64 last_file_call; /* A hash of its latest file operation. */
    u64 hold_debt_until;
    const struct Hold *hold;        /* The planned hold that has ended its latest step, if any. */
    const struct Hold *coming_hold; /* A hold at a line, which begins when the thread asks for that. */
    u64 announced_calls;            /* The address at which its runtime keeps its calls, or 0. */
    u64 hold_expiry;                /* The time at which `hold` runs out, unless it is ended sooner. */
    struct Block *resumes_at;       /* The block of that hold, whose visit has been counted already. */
    int hurried_naps;               /* The number of its waits that were cut short since a planned hold began. */
    int spins;                      /* The number of its counted visits in this turn, at a `pause` or a spin place. */
    u64 spinning_since;             /* The start of its latest series of sleeps at spin places, or 0. */
    u64 seen_turns;                 /* The number of other threads' turns whose effects it has seen while it spins. */
    u64 cycle_steps;        /* If its latest turn ended in a cycle of states, the steps that it took to find that. */
    u64 cycle_address;      /* The instruction of that cycle's least state, which identifies the loop. */
    struct Block *held_at;  /* The block at which its latest turn has ended, if any. */
    struct pollfd *watched; /* The engine's duplicates of the descriptors that the thread waits for. */
    size_t watched_count, watched_capacity;
} Thread;

typedef long Handler(Thread *t);

#define EACH_THREAD(t) for (Thread *t = threads; t; t = t->next)

static inline Opcode opcode_at(const void *code) {
    Opcode opcode;
    memcpy(&opcode, code, sizeof opcode);
    return opcode;
}

static inline bool is_system_call(const void *code) {
    return !memcmp(code, &(uint32_t){SYSCALL_INSTRUCTION}, SYSCALL_BYTES);
}

/* recording.c */
void digest(const void *data, size_t size);
void digest_written(const void *data, size_t size);
void begin_recording(void);
void record_call(const Thread *t, const Call *call, long result);
_Noreturn void finish(const char *how, int status);
_Noreturn void finish_with(int wait_status);

/* scheduler.c */
extern bool io_happened, sockets_are_shared;
void note_traffic(int node);
bool may_have_woken(int node);
void delay_thread(Thread *t, DelayCause cause, u64 until);
void end_delay(Thread *t);
bool is_delayed(const Thread *t, DelayCause cause);
void delay_wake_up(Thread *t);
void set_stalls(u64 one_in, u64 longest);
void allow_random_holds(u64 duration);
bool are_random_holds_allowed(void);
_Noreturn void schedule(void);
Handler call_sched_yield;

/* threads.c */
extern Thread *threads;
Thread *add_thread(pid_t tid, Process *process, int node);
Thread *find_thread(pid_t tid);
u64 start_time(pid_t pid);
void note_exit(pid_t tid, int status);
void collect_dead(void);
void end_processes(void);
const char *program_name(const Thread *t);

/* tracing.c and spin.c */
enum { SYSCALL_STOP = SIGTRAP | 0x80, EXITED = -1, OVERDUE = -2, SPINNING = -3 };
int next_stop(Thread *t, bool may_be_overdue);
void resume(Thread *t);
void complete_call(Thread *t, long result);
long native(Thread *t);
long native_as(Thread *t, long number, u64 a, u64 b, u64 c, u64 d);
void report_error(const Process *process, int code);
void rewind_call(Thread *t);
u64 swap_signal_mask(Thread *t, u64 mask);
u64 allow_only_faults(Thread *t);
void start_watchdog(void);
void check_progress(Thread *t, u64 ticks);
int probe(Thread *t, u64 *ticks);
int resume_spinning(Thread *t);
bool step_instruction(Thread *t);

/* loops.c */
const struct Block *innermost_own_block(const Thread *t);
bool is_read(long number);
void watch_for_loop(Thread *t, long result, bool is_work);
void pause_spinner(Thread *t);
void watch_for_restlessness(Thread *t, long result);
void report_computing(const Thread *t);
void report_loops(const Process *process);

/* pace.c */
extern volatile sig_atomic_t has_ticked;
void begin_pace(void);
void charge_stop(void);
void check_work(void);
void charge_turn(void);
void credit_response(void);
void report_pace(void);

/* memory.c */
#define SCRATCH_ADDRESS (SHARED_ADDRESS + offsetof(Shared, scratch))
bool peek(const Thread *t, u64 address, void *data, size_t size);
bool poke(const Thread *t, u64 address, const void *data, size_t size);
long give(const Thread *t, u64 address, const void *data, size_t size);
bool peek_string(const Thread *t, u64 address, char *text, size_t size);
int borrow(const Thread *t, int fd);
long with_descriptor(Thread *t, long handler(Thread *t, int fd));
long or_error(long result);
bool read_proc(pid_t tid, const char *name, char *text, size_t size);

/* duplicates.c */
int use_duplicate(const Thread *t, unsigned number);
int adopt_duplicate(int fd);
void release_duplicate(int fd);
struct stat status_of_duplicate(int fd);
void forget_duplicates(const Process *process);
void forget_closed_duplicates(const Thread *t, long call, unsigned first, unsigned second);
