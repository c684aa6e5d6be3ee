/* The engine runs a tree of unmodified Linux processes so that one seed always gives the same execution.
 *
 * 1. At most one traced thread runs at a time. All others are in a ptrace stop.
 * 2. Real time can end a run, but it never changes one.
 * 3. The engine signals only processes that it started. It is the first process of a PID namespace, so the kernel ends
 *    the others however the engine exits.
 */
#pragma once
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "control.h"
#include "shared.h"

#define WORK_DIRECTORY "/seatrial/run"
#define VDSO_FILE "/seatrial/vdso"
#define PRELOAD_FILE "/seatrial/preload.so"
#define SUBREAPER_FILE "/seatrial/subreaper"
#define OUTPUT_FILE "/seatrial/output"
#define NEVER UINT64_MAX
#define NOW (shared->now)
#define NODES 256 /* Node 0 is the harness. */
#define CPUS 2
#define MEMORY_BYTES (8ul << 30)
#define TICK_NS (10 * MILLISECOND)
#define PATH_BYTES 4096
#define ENGINE_FAILED 125

#define MIN(a, b) ((a) < (b) ? (a) : (b))
#define MAX(a, b) ((a) > (b) ? (a) : (b))
#define LENGTH(array) (sizeof(array) / sizeof *(array))
#define SIGNAL_BIT(number) (1ul << ((number) - 1))
#define MUST(ok) ((ok) ? (void)0 : fail("internal error at %s:%d: %s: %s", __FILE__, __LINE__, #ok, strerror(errno)))

/* Return from the calling function with the result of a step, unless that is 0. */
#define TRY(step)                                                                                                      \
    do {                                                                                                               \
        long outcome = (step);                                                                                         \
        if (outcome) return outcome;                                                                                   \
    } while (0)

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
    struct Program *image;       /* Its program, if that has breakpoints (blocks.h). */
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
    u64 held_until, rule; /* The call does not begin before this time, because of this rule or of a site. */
    int error;            /* The error with which a rule fails the call. */
    bool expires_early;   /* Whether its timeout counts as passed, although the clock has not moved. */
    bool is_cut_short;    /* Whether a rule lets the call write only half of its data. */
} Call;

/* Why a thread must wait although it is not blocked. */
typedef enum {
    WAKING_UP,       /* It has just been woken. */
    REPEATING_CALLS, /* It keeps polling, or repeating a call that fails. */
    SPINNING_IDLY,   /* It spins without a call until another thread acts. */
    STALLED,         /* It has lost the CPU at a call of a trial. */
    PREEMPTED,       /* It is held at a block of a trial (preemption.c). */
    PLANNED_HOLD,    /* It is held in a command (planned_holds.c). */
    CALL_HELD,       /* A rule, a site or a cue keeps its call from beginning (holds.h). */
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
    const struct Hold *hold;  /* The planned hold that has ended its latest step, if any. */
    struct Block *resumes_at; /* The block of that hold, whose visit has been counted already. */
    int hurried_naps;         /* The number of its waits that were cut short since a planned hold began. */
    int spins;                /* The number of its counted visits in this turn, at a `pause` or a spin place. */
    u64 spinning_since;       /* The start of its latest series of sleeps at spin places, or 0. */
    u64 seen_turns;           /* The number of other threads' turns whose effects it has seen while it spins. */
    u64 cycle_steps;          /* If its latest turn ended in a cycle of states, the steps that it took to find that. */
    u64 cycle_address;        /* The instruction of that cycle's least state, which identifies the loop. */
    struct Block *held_at;    /* The block at which its latest turn has ended, if any. */
    struct pollfd *watched;   /* The engine's duplicates of the descriptors that the thread waits for. */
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

/* main.c */
typedef enum {
    TRIAL_MODE,   /* The first process is the harness, which starts the nodes. */
    COMMAND_MODE, /* The first process is a user's command (command.h). */
} Mode;

typedef struct {
    Mode mode;
    u64 seed, until, branch_at, branch_seed, trace_from, trace_origin, spin_seconds, restless_calls, capture_bytes;
    u64 lag_seconds, flow_from, flow_process, flow_buffer;
    u64 inspector, disassembler, parking; /* Sockets to the caller, or 0. */
    u64 template;                         /* The engine that keeps the template of the harness, or 0. */
    const char *report, *trace, *capture, *flow, *import, *export;
    const char *directory, *program, *tables; /* These and the next line are for a command (command.h). */
    u64 date, user, group, surveys, stop_at_hold, is_unscheduled, ends_at_deadlock, omits_paths, finds_spins;
    u64 work_max, polling_max; /* See pace.c and spin.c. Each is in nanoseconds, or 0. */
    char **shares, **sources, **stand_ins, **known_hashes, **command;
    bool *is_layer; /* For each share. */
    size_t share_count, stand_in_count, known_hash_count;
} Options;
extern Options options;
extern volatile sig_atomic_t stop_requested;

static inline bool is_command(void) {
    return options.mode == COMMAND_MODE;
}

/* inspector.c */
void reach_stop(const Thread *next);
void note_node_start(const Thread *t);

/* containers.c */
typedef struct {
    struct Entry *entries;
    size_t capacity, count;
} Map;
void *allocate(size_t size);
void *resize(void *memory, size_t count, size_t size);
void *map_get(const Map *map, u64 device, u64 inode);
void map_put(Map *map, u64 device, u64 inode, void *value);

/* random.c */
typedef enum { SCHEDULE, ENTROPY, NETWORK, DISK, PREEMPTION, STREAMS } Stream;
u64 mix(u64 hash, u64 word);
void seed_streams(u64 seed);
u64 draw(Stream stream, u64 bound);
void fill_random(void *data, size_t size);
Handler call_getrandom;

/* report.c */
void open_report(void);
void report(const char *format, ...) __attribute__((format(printf, 1, 2)));
void flush_report(void);
void report_input(const char *path);
void digest(const void *data, size_t size);
void digest_written(const void *data, size_t size);
void begin_recording(void);
void record_call(const Thread *t, const Call *call, long result);
_Noreturn void finish(const char *how, int status);
_Noreturn void finish_with(int wait_status);
_Noreturn void fail(const char *format, ...) __attribute__((format(printf, 1, 2)));
_Noreturn void unsupported(const Thread *t, const char *what);

/* sandbox.c, layers.c and copy.c */
extern Shared *shared;
extern dev_t private_device, proc_device;
extern ino_t output_inode;
bool is_private(const struct stat *status);
void require(bool ok, const char *action);
void enter_sandbox(void);
bool export_files(void);
bool copy_content(int from, int to);
bool copy_link(int from, int to, const char *name);
bool copy_tree(int from, int to);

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

/* launch.c */
void launch(void);
void prepare_image(Thread *t);
long inject(Thread *t, long number, u64 a, u64 b, u64 c, u64 d, u64 e, u64 f);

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

/* calls.c and control.c */
const char *call_name(long number);
long attempt_call(Thread *t);
Handler call_control;

/* departures.c */
long lack(const Thread *t, const char *what, long result);
long refuse(const Thread *t, const char *what, long result);

/* clock.c */
u64 time_of(int node, long id);
u64 virtual_duration(int node, u64 duration);
u64 virtual_deadline(int node, long id, u64 time);
long peek_time(const Thread *t, u64 address, u64 unit, u64 *time);
long give_time(const Thread *t, u64 address, u64 time, u64 unit);
u64 time_left(u64 deadline);
bool timed_out(Thread *t, u64 timeout);
void show_clock(int node);
void count_clock_reads(int node);
u64 clock_reads(int node);
void skew_clock(int node, int64_t offset, int64_t drift_ppm);
Handler call_clock_gettime, call_clock_getres, call_gettimeofday, call_time, call_nanosleep, call_clock_nanosleep,
    call_adjtimex;

/* bell.c */
typedef struct {
    int fd; /* The engine's end. */
    ino_t inode;
    bool ringing;
} Bell;
int connect_to_engine(int fd);
long open_bell(Thread *t, int flags, Bell *bell);
void ring(Bell *bell);
void silence(Bell *bell, int fd);
bool is_abandoned(const Bell *bell);

/* timers.c */
typedef struct Timer Timer;
extern u64 next_timer;
void fire_timers(void);
void drop_timers(const Process *process, bool keep_alarm);
Timer *find_timerfd(ino_t inode);
long read_timerfd(Timer *timer, int fd, void *data, size_t size);
Handler call_alarm, call_setitimer, call_getitimer, call_timer_create, call_timer_settime, call_timer_gettime,
    call_timer_delete, call_timer_getoverrun, call_timerfd_create, call_timerfd_settime, call_timerfd_gettime;

/* futex.c and locks.c */
long wake_futex(const Process *process, u64 address, long count, uint32_t bits, bool is_shared);
void wake_shared_futexes(int node);
void wake_robust_futexes(int node);
Handler call_futex, call_flock, call_fcntl, call_semop;

/* polling.c */
long watch(Thread *t, int fd, short events);
void unwatch(Thread *t);
void wake_ready_threads(void);
Handler call_epoll_wait, call_poll, call_select;

/* signals.c and signalfd.c */
typedef struct Signalfd Signalfd;
pid_t parent_of(const Process *process);
u64 pending_signals(const Thread *t, bool deliverable);
void notify(Process *process, pid_t tid);
void send_signal(Process *process, pid_t tid, siginfo_t *info);
long interrupt_call(Thread *t);
void hide_cpu_times(siginfo_t *info);
void update_signalfds(const Process *process);
void refresh_signalfd(const Thread *t, int fd);
void drop_signalfds(const Process *process);
Signalfd *find_signalfd(ino_t inode);
long read_signalfd(Thread *t, Signalfd *signalfd, int fd, void *data, size_t size);
Handler call_kill, call_tgkill, call_pidfd_send_signal, call_pause, call_sigtimedwait, call_signalfd;

/* processes.c and machine.c */
Handler call_clone, call_execve, call_exit, call_wait, call_set_tid_address, call_prctl;
int cpu_count(void);
Handler call_times, call_getrusage, call_getcpu, call_sched_getaffinity, call_sysinfo, call_statfs, call_getpriority,
    call_uname;

/* limits.c */
extern const Limits first_limits;
bool allow_open_files(pid_t pid, rlim_t soft);
long limit_write(Thread *t, u64 start, size_t *size);
Handler call_limit;

/* transfer.c */
u64 socket_timeout(int fd, bool writing);
long count_messages(const Thread *t);
long wait_on_socket(Thread *t, int fd, bool writing);
Handler call_read_write, call_send_receive, call_message, call_messages, call_sendfile;

/* files.c, metadata.c, listing.c, procfs.c, disk.c, names.c and aio.c */
typedef struct Inode {
    u64 number, modified, accessed, size; /* Reading does not change `accessed`, as with the mount option noatime. */
    bool reported, is_written;
    struct Dirty *dirty;
} Inode;
typedef enum { DISK_FULL, DISK_SYNC_DELAY, DISK_FAIL_WRITE, DISK_FAIL_SYNC, DISK_SETTINGS } DiskSetting;
bool resolve_path(const Thread *t, int directory, u64 address, char *path);
bool descriptor_path(const Thread *t, int fd, char *path);
bool stat_descriptor(const Thread *t, int fd, struct stat *status);
void note_input(const char *path, const struct stat *status);
Inode *inode_of(dev_t device, ino_t number);
u64 known_inode_number(const struct stat *status);
void touch(const Thread *t, const struct stat *status);
void touch_parent(const Thread *t, const char *path);
long list_members(const Thread *t, pid_t subreaper, u64 address, u64 capacity);
long open_proc(Thread *t, const char *path, int flags);
bool disk_has_path(int node, const char *path);
bool disk_has_file(int node, int fd);
size_t read_next_data(int fd, off_t *at, char *page);
long check_write(int node, int fd);
int write_flags(int fd, int options);
long write_to_file(Thread *t, int fd, struct iovec data, off_t offset, int options);
long truncate_path(Thread *t, const char *path, u64 size);
long set_disk_directory(const Thread *t, int node, u64 address);
long set_disk(int node, u64 setting, u64 value);
long disk_count(int node, u64 setting);
Handler call_open, call_readlink, call_ioctl, call_stat, call_getdents, call_utimensat, call_sync, call_truncate,
    call_sync_all, call_msync, call_fallocate, call_change_name, call_rename, call_io_submit, call_io_getevents;

/* flow.c */
void open_flow(void);
bool close_flow(void);
void flow_transfer(const Thread *t, const struct Socket *socket, bool writing, u64 address, struct iovec data);
void flow_write(const Thread *t, int fd, u64 offset, u64 size, bool is_durable);
void flow_truncation(const Thread *t, int fd, u64 size);
void flow_sync(int node, const Inode *inode, u64 began);
struct stat flow_status(const char *path);
void flow_unlink(const Thread *t, const char *path, const struct stat *before);
void flow_rename(const Thread *t, const char *path);
void flow_exec(const Thread *t);
void watch_flow_buffer(const Thread *t);
bool is_flows_stop(Thread *t, int stop);

/* fifo.c */
long open_fifo(Thread *t, int directory, u64 name, int flags, const char *path, ino_t inode);
long await_fifo(Thread *t);
void wake_fifo_waiters(ino_t inode, int flags);

/* power.c */
long track_writes(int node);
typedef struct Change Change;
#define REST_OF_FILE UINT64_MAX
Change *before_change(int node, int fd, u64 offset, u64 length);
bool is_durable_write(int flags, bool overwrites);
void after_write(int node, int fd, Change *change, long written, int flags);
void after_truncation(int node, int fd, Change *change);
void after_rename(int node, const char *from, const char *to, int replaced);
void keep_changes(Inode *inode);
void keep_rename(int node);
void sync_file(int node, Inode *inode, u64 began);
void sync_all_files(int node, u64 began);
long take_unsynced(const Thread *t, int node, u64 since, int out);
