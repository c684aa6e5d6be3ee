/* What happens at each system call. A known call that is not listed here, or allowed in launch.c, ends the run. */
#include "calls/calls.h"
#include "files/files.h"
#include "guest/control.h"
#include "network/network.h"

#define LAST_KNOWN_CALL 450 /* Newer calls are absent, as they are in Linux 6.1. */

static const char *const names[] = {
#include "call_names.inc" /* Generated from the system's headers when the engine is built. */
};

static long succeed(Thread *t) {
    (void)t;
    return 0;
}

static long absent(Thread *t) {
    return lack(t, "", -ENOSYS);
}

static long too_new(Thread *t) {
    char what[32];
    snprintf(what, sizeof what, "number %ld", t->call.number);
    return lack(t, what, -ENOSYS);
}

static long replaced_by_library(Thread *t) {
    (void)t;
    return -ENOSYS;
}

static long denied(Thread *t) {
    (void)t;
    return -EPERM;
}

/* Go copies the bytes itself only after this error. */
static long cannot_splice(Thread *t) {
    return lack(t, "", -EINVAL);
}

static long no_attributes(Thread *t) {
    return lack(t, "", -EOPNOTSUPP);
}

static Handler *const handlers[LAST_KNOWN_CALL + 1] = {
    /* Time */
    [SYS_clock_gettime] = call_clock_gettime,
    [SYS_clock_getres] = call_clock_getres,
    [SYS_gettimeofday] = call_gettimeofday,
    [SYS_time] = call_time,
    [SYS_adjtimex] = call_adjtimex,
    [SYS_clock_adjtime] = call_adjtimex,
    [SYS_nanosleep] = call_nanosleep,
    [SYS_clock_nanosleep] = call_clock_nanosleep,
    [SYS_alarm] = call_alarm,
    [SYS_setitimer] = call_setitimer,
    [SYS_getitimer] = call_getitimer,
    [SYS_timer_create] = call_timer_create,
    [SYS_timer_settime] = call_timer_settime,
    [SYS_timer_gettime] = call_timer_gettime,
    [SYS_timer_delete] = call_timer_delete,
    [SYS_timer_getoverrun] = call_timer_getoverrun,
    [SYS_timerfd_create] = call_timerfd_create,
    [SYS_timerfd_settime] = call_timerfd_settime,
    [SYS_timerfd_gettime] = call_timerfd_gettime,

    /* Waiting */
    [SYS_futex] = call_futex,
    [SYS_sched_yield] = call_sched_yield,
    [SYS_flock] = call_flock,
    [SYS_fcntl] = call_fcntl,
    [SYS_semop] = call_semop,
    [SYS_semtimedop] = call_semop,
    [SYS_epoll_wait] = call_epoll_wait,
    [SYS_epoll_pwait] = call_epoll_wait,
    [SYS_epoll_pwait2] = call_epoll_wait,
    [SYS_poll] = call_poll,
    [SYS_ppoll] = call_poll,
    [SYS_select] = call_select,
    [SYS_pselect6] = call_select,

    /* Processes and signals */
    [SYS_clone] = call_clone,
    [SYS_execve] = call_execve,
    [SYS_exit] = call_exit,
    [SYS_set_tid_address] = call_set_tid_address,
    [SYS_prctl] = call_prctl,
    [SYS_pidfd_send_signal] = call_pidfd_send_signal,
    [SYS_wait4] = call_wait,
    [SYS_waitid] = call_wait,
    [SYS_kill] = call_kill,
    [SYS_rt_sigqueueinfo] = call_kill,
    [SYS_tkill] = call_tgkill,
    [SYS_tgkill] = call_tgkill,
    [SYS_rt_tgsigqueueinfo] = call_tgkill,
    [SYS_pause] = call_pause,
    [SYS_rt_sigsuspend] = call_pause,
    [SYS_rt_sigtimedwait] = call_sigtimedwait,
    [SYS_signalfd] = call_signalfd,
    [SYS_signalfd4] = call_signalfd,

    /* Files */
    [SYS_read] = call_read_write,
    [SYS_write] = call_read_write,
    [SYS_readv] = call_read_write,
    [SYS_writev] = call_read_write,
    [SYS_open] = call_open,
    [SYS_creat] = call_open,
    [SYS_openat] = call_open,
    [SYS_stat] = call_stat,
    [SYS_lstat] = call_stat,
    [SYS_fstat] = call_stat,
    [SYS_newfstatat] = call_stat,
    [SYS_readlink] = call_readlink,
    [SYS_readlinkat] = call_readlink,
    [SYS_getdents64] = call_getdents,
    [SYS_fsync] = call_sync,
    [SYS_fdatasync] = call_sync,
    [SYS_io_submit] = call_io_submit,
    [SYS_io_getevents] = call_io_getevents,
    [SYS_sendfile] = call_sendfile,
    [SYS_ioctl] = call_ioctl,
    [SYS_utimensat] = call_utimensat,
    [SYS_truncate] = call_truncate,
    [SYS_sync] = call_sync_all,
    [SYS_syncfs] = call_sync_all,
    [SYS_pread64] = call_read_write,
    [SYS_pwrite64] = call_read_write,
    [SYS_preadv] = call_read_write,
    [SYS_pwritev] = call_read_write,
    [SYS_preadv2] = call_read_write,
    [SYS_pwritev2] = call_read_write,
    [SYS_ftruncate] = call_truncate,
    [SYS_fallocate] = call_fallocate,
    [SYS_msync] = call_msync,
    [SYS_sync_file_range] = native, /* It only starts a write-back. */
    [SYS_mkdir] = call_change_name,
    [SYS_mkdirat] = call_change_name,
    [SYS_rmdir] = call_change_name,
    [SYS_link] = call_change_name,
    [SYS_linkat] = call_change_name,
    [SYS_symlink] = call_change_name,
    [SYS_symlinkat] = call_change_name,
    [SYS_unlink] = call_change_name,
    [SYS_unlinkat] = call_change_name,
    [SYS_rename] = call_rename,
    [SYS_renameat] = call_rename,
    [SYS_renameat2] = call_rename,

    /* Sockets */
    [SYS_socket] = call_socket,
    [SYS_bind] = call_bind,
    [SYS_listen] = call_listen,
    [SYS_connect] = call_connect,
    [SYS_shutdown] = call_shutdown,
    [SYS_close] = call_close,
    [SYS_setsockopt] = call_setsockopt,
    [SYS_getsockopt] = call_getsockopt,
    [SYS_accept] = call_accept,
    [SYS_accept4] = call_accept,
    [SYS_getsockname] = call_socket_name,
    [SYS_getpeername] = call_socket_name,
    [SYS_sendto] = call_send_receive,
    [SYS_recvfrom] = call_send_receive,
    [SYS_sendmsg] = call_message,
    [SYS_recvmsg] = call_message,
    [SYS_sendmmsg] = call_messages,
    [SYS_recvmmsg] = call_messages,

    /* The machine */
    [SYS_getrandom] = call_getrandom,
    [SYS_times] = call_times,
    [SYS_getrusage] = call_getrusage,
    [SYS_getcpu] = call_getcpu,
    [SYS_sched_getaffinity] = call_sched_getaffinity,
    [SYS_sysinfo] = call_sysinfo,
    [SYS_getpriority] = call_getpriority,
    [SYS_statfs] = call_statfs,
    [SYS_fstatfs] = call_statfs,

    /* Calls that cannot block, and whose results are reproducible in the sandbox */
    [SYS_close_range] = native,
    [SYS_dup] = native,
    [SYS_dup2] = native,
    [SYS_dup3] = native,
    [SYS_pipe] = native,
    [SYS_pipe2] = native,
    [SYS_socketpair] = native,
    [SYS_eventfd] = native,
    [SYS_eventfd2] = native,
    [SYS_epoll_create] = native,
    [SYS_epoll_create1] = native,
    [SYS_epoll_ctl] = native,
    [SYS_memfd_create] = native,
    [SYS_inotify_init] = native,
    [SYS_inotify_init1] = native,
    [SYS_inotify_add_watch] = native,
    [SYS_inotify_rm_watch] = native,
    [SYS_io_setup] = native,
    [SYS_io_destroy] = native,
    [SYS_io_cancel] = native,
    [SYS_process_vm_readv] = native,
    [SYS_chdir] = native,
    [SYS_fchdir] = native,
    [SYS_mknod] = native,
    [SYS_mknodat] = native,
    [SYS_chmod] = native,
    [SYS_fchmod] = native,
    [SYS_fchmodat] = native,
    [SYS_chown] = native,
    [SYS_fchown] = native,
    [SYS_lchown] = native,
    [SYS_fchownat] = native,
    [SYS_umask] = native,
    [SYS_faccessat] = native,
    [SYS_faccessat2] = native,
    [SYS_utime] = native,
    [SYS_utimes] = native,
    [SYS_futimesat] = native,
    [SYS_fork] = native,
    [SYS_vfork] = native,
    [SYS_execveat] = native,
    [SYS_exit_group] = native,
    [SYS_pidfd_open] = native,
    [SYS_setsid] = native,
    [SYS_getsid] = native,
    [SYS_setpgid] = native,
    [SYS_getpgid] = native,
    [SYS_getpgrp] = native,
    [SYS_setuid] = native,
    [SYS_setgid] = native,
    [SYS_setreuid] = native,
    [SYS_setregid] = native,
    [SYS_setresuid] = native,
    [SYS_setresgid] = native,
    [SYS_setfsuid] = native,
    [SYS_setfsgid] = native,
    [SYS_setgroups] = native,
    [SYS_getresuid] = native,
    [SYS_getresgid] = native,
    [SYS_capget] = native,
    [SYS_capset] = native,
    [SYS_getrlimit] = call_limit,
    [SYS_setrlimit] = call_limit,
    [SYS_prlimit64] = call_limit,
    [SYS_uname] = call_uname,
    [SYS_personality] = native,
    [SYS_rt_sigpending] = native,
    [SYS_get_robust_list] = native,
    [SYS_shmget] = native,
    [SYS_shmat] = native,
    [SYS_shmdt] = native,
    [SYS_shmctl] = native,
    [SYS_semget] = native,
    [SYS_semctl] = native,
    [SYS_sched_getparam] = native,
    [SYS_sched_getscheduler] = native,
    [SYS_sched_get_priority_max] = native,
    [SYS_sched_get_priority_min] = native,

    /* Hints, and calls that mean nothing while one thread runs at a time and files are in memory */
    [SYS_sched_setaffinity] = succeed,
    [SYS_sched_setscheduler] = succeed,
    [SYS_sched_setparam] = succeed,
    [SYS_setpriority] = succeed,
    [SYS_ioprio_set] = succeed,
    [SYS_ioprio_get] = succeed,
    [SYS_membarrier] = succeed,
    [SYS_fadvise64] = succeed,
    [SYS_readahead] = succeed,
    [SYS_mlock] = succeed,
    [SYS_mlock2] = succeed,
    [SYS_munlock] = succeed,
    [SYS_mlockall] = succeed,
    [SYS_munlockall] = succeed,
    [SYS_getgroups] = succeed,

    /* Calls that the C library tries in every program, and replaces by older ones */
    [SYS_clone3] = replaced_by_library,
    [SYS_rseq] = replaced_by_library,
    [SYS_statx] = replaced_by_library,

    /* Optional features of the kernel, for which programs have a fallback */
    [SYS_openat2] = absent,
    [449 /* futex_waitv */] = absent,
    [SYS_io_uring_setup] = absent,
    [SYS_mincore] = absent,
    [SYS_copy_file_range] = absent,
    [SYS_get_mempolicy] = absent,
    [SYS_set_mempolicy] = absent,
    [SYS_mbind] = absent,
    [SYS_pkey_alloc] = absent,
    [SYS_perf_event_open] = absent,
    [SYS_userfaultfd] = absent,
    [SYS_bpf] = absent,
    [SYS_sched_getattr] = absent,
    [SYS_sched_setattr] = absent,
    [SYS_name_to_handle_at] = absent,
    [SYS_io_pgetevents] = absent,
    [SYS_move_pages] = absent,
    [SYS_migrate_pages] = absent,
    [SYS_process_madvise] = absent,
    [SYS_pkey_mprotect] = absent,
    [SYS_pkey_free] = absent,
    [SYS_kcmp] = absent,
    [SYS_seccomp] = absent,
    [444 /* landlock_create_ruleset */] = absent,
    [SYS_keyctl] = absent,
    [SYS_add_key] = absent,
    [SYS_request_key] = absent,
    [SYS_fanotify_init] = absent,
    [SYS_sched_rr_get_interval] = absent,
    [SYS_splice] = cannot_splice,
    [SYS_tee] = cannot_splice,
    [SYS_vmsplice] = cannot_splice,

    /* Calls that Linux also denies to an unprivileged process */
    [SYS_ptrace] = denied,
    [SYS_syslog] = denied,
    [SYS_settimeofday] = denied,
    [SYS_clock_settime] = denied,
    [SYS_sethostname] = denied,
    [SYS_quotactl] = denied,

    /* Extended attributes */
    [SYS_getxattr] = no_attributes,
    [SYS_lgetxattr] = no_attributes,
    [SYS_fgetxattr] = no_attributes,
    [SYS_setxattr] = no_attributes,
    [SYS_lsetxattr] = no_attributes,
    [SYS_fsetxattr] = no_attributes,
    [SYS_listxattr] = no_attributes,
    [SYS_llistxattr] = no_attributes,
    [SYS_flistxattr] = no_attributes,
    [SYS_removexattr] = no_attributes,
    [SYS_lremovexattr] = no_attributes,
    [SYS_fremovexattr] = no_attributes,
};

static bool has_name(long number) {
    return number >= 0 && number < (long)LENGTH(names) && names[number];
}

const char *call_name(long number) {
    if (number == SYS_control) return "control";
    return has_name(number) ? names[number] : "unknown";
}

long attempt_call(Thread *t) {
    long number = t->call.number;
    if (number == SYS_control) return call_control(t);
    if (number > LAST_KNOWN_CALL || !has_name(number)) return too_new(t);
    if (!handlers[number]) unsupported(t, "");
    return handlers[number](t);
}
