/* The table of system calls, and the handlers of those that concern neither files nor the network. */
#pragma once
#include "threads/threads.h"

/* calls.c and control.c */
const char *call_name(long number);
long attempt_call(Thread *t);
Handler call_control;

/* arguments.c */
const char *signature_of(const Call *call);
void digest_arguments(const Thread *t);

/* departures.c */
long lack(const Thread *t, const char *what, long result);
long refuse(const Thread *t, const char *what, long result);
_Noreturn void unsupported(const Thread *t, const char *what);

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
    call_uname, call_getrandom;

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
