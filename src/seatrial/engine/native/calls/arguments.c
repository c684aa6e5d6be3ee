/* The types of the arguments of system calls, for the digest, the log of calls and the list of used paths.
 *
 *   i  int          l  long         x  flags        o  file mode     f  descriptor       t  struct timespec
 *   p  path         s  string       v  argv         a  socket address
 *   d  the directory of the next path               -  a pointer, or a register that may hold anything
 */
#include "calls/calls.h"

#include <netinet/in.h>

/* clang-format off */
static const char *const signatures[] = {
    [SYS_read] = "f-l",                  [SYS_write] = "f-l",                 [SYS_readv] = "f-i",
    [SYS_writev] = "f-i",                [SYS_pread64] = "f-ll",              [SYS_pwrite64] = "f-ll",
    [SYS_preadv] = "f-il",               [SYS_pwritev] = "f-il",              [SYS_preadv2] = "f-il-x",
    [SYS_pwritev2] = "f-il-x",           [SYS_sendfile] = "ff-l",             [SYS_copy_file_range] = "f-f-lx",
    [SYS_open] = "px",                   [SYS_openat] = "dpx",                [SYS_creat] = "po",
    [SYS_close] = "f",                   [SYS_close_range] = "iix",           [SYS_dup] = "f",
    [SYS_dup2] = "fi",                   [SYS_dup3] = "fix",                  [SYS_pipe2] = "-x",
    [SYS_fcntl] = "fi",                  [SYS_flock] = "fi",                  [SYS_ioctl] = "fx",
    [SYS_fsync] = "f",                   [SYS_fdatasync] = "f",               [SYS_syncfs] = "f",
    [SYS_sync_file_range] = "fllx",      [SYS_msync] = "-lx",                 [SYS_fallocate] = "fxll",
    [SYS_fadvise64] = "flli",            [SYS_truncate] = "pl",               [SYS_ftruncate] = "fl",
    [SYS_stat] = "p",                    [SYS_lstat] = "p",                   [SYS_fstat] = "f",
    [SYS_newfstatat] = "dp-x",           [SYS_statx] = "dpxx",                [SYS_statfs] = "p",
    [SYS_fstatfs] = "f",                 [SYS_access] = "pi",                 [SYS_faccessat] = "dpi",
    [SYS_faccessat2] = "dpix",           [SYS_getdents64] = "f",              [SYS_readlink] = "p",
    [SYS_readlinkat] = "dp",             [SYS_chdir] = "p",                   [SYS_fchdir] = "f",
    [SYS_mkdir] = "po",                  [SYS_mkdirat] = "dpo",               [SYS_mknod] = "po",
    [SYS_mknodat] = "dpo",               [SYS_rmdir] = "p",                   [SYS_unlink] = "p",
    [SYS_unlinkat] = "dpx",              [SYS_rename] = "pp",                 [SYS_renameat] = "dpdp",
    [SYS_renameat2] = "dpdpx",           [SYS_link] = "pp",                   [SYS_linkat] = "dpdpx",
    [SYS_symlink] = "sp",                [SYS_symlinkat] = "sdp",             [SYS_chmod] = "po",
    [SYS_fchmod] = "fo",                 [SYS_fchmodat] = "dpo",              [SYS_chown] = "pii",
    [SYS_lchown] = "pii",                [SYS_fchown] = "fii",                [SYS_fchownat] = "dpiix",
    [SYS_utime] = "p",                   [SYS_utimes] = "p",                  [SYS_utimensat] = "dp-x",
    [SYS_umask] = "o",                   [SYS_inotify_add_watch] = "fpx",     [SYS_memfd_create] = "sx",
    [SYS_socket] = "ixi",                [SYS_socketpair] = "ixi",            [SYS_bind] = "fa",
    [SYS_connect] = "fa",                [SYS_listen] = "fi",                 [SYS_accept] = "f",
    [SYS_accept4] = "f--x",              [SYS_shutdown] = "fi",               [SYS_getsockname] = "f",
    [SYS_getpeername] = "f",             [SYS_setsockopt] = "fii",            [SYS_getsockopt] = "fii",
    [SYS_sendto] = "f-lxa",              [SYS_recvfrom] = "f-lx",             [SYS_sendmsg] = "f-x",
    [SYS_recvmsg] = "f-x",               [SYS_sendmmsg] = "f-ix",             [SYS_recvmmsg] = "f-ix",
    [SYS_epoll_ctl] = "fif",             [SYS_epoll_wait] = "f-ii",           [SYS_epoll_pwait] = "f-ii",
    [SYS_epoll_pwait2] = "f-it",         [SYS_poll] = "-ii",                  [SYS_ppoll] = "-it",
    [SYS_select] = "i",                  [SYS_pselect6] = "i---t",            [SYS_eventfd2] = "ix",
    [SYS_futex] = "-x",                  [SYS_nanosleep] = "t",               [SYS_clock_nanosleep] = "ixt",
    [SYS_clock_gettime] = "i",           [SYS_alarm] = "i",                   [SYS_setitimer] = "i",
    [SYS_timer_settime] = "ix",          [SYS_timerfd_create] = "ix",         [SYS_timerfd_settime] = "fx",
    [SYS_getrandom] = "-lx",             [SYS_clone] = "x",                   [SYS_execve] = "pv",
    [SYS_execveat] = "dpv-x",            [SYS_exit] = "i",                    [SYS_exit_group] = "i",
    [SYS_wait4] = "i-x",                 [SYS_waitid] = "ii-x",               [SYS_kill] = "ii",
    [SYS_tkill] = "ii",                  [SYS_tgkill] = "iii",                [SYS_pidfd_open] = "ix",
    [SYS_pidfd_send_signal] = "fi",      [SYS_setpgid] = "ii",                [SYS_prctl] = "i",
    [SYS_prlimit64] = "ii",
};
/* clang-format on */

const char *signature_of(const Call *call) {
    if (call->number == SYS_open && call->args[1] & O_CREAT) return "pxo";
    if (call->number == SYS_openat && call->args[2] & O_CREAT) return "dpxo";
    if ((u64)call->number >= LENGTH(signatures)) return "";
    return signatures[call->number] ?: "";
}

static void digest_string(const Thread *t, u64 address) {
    char text[PATH_BYTES];
    if (peek_string(t, address, text, sizeof text)) digest(text, strlen(text) + 1);
}

static void digest_strings(const Thread *t, u64 address) {
    for (u64 string; peek(t, address, &string, sizeof string) && string; address += sizeof string)
        digest_string(t, string);
}

/* Only the start of an address is sure to be initialized. */
static void digest_socket_address(const Thread *t, u64 address) {
    struct sockaddr_in name;
    size_t size = offsetof(struct sockaddr_in, sin_zero);
    if (!address || !peek(t, address, &name, size)) return;
    if (name.sin_family == AF_INET) digest(&name, size);
    if (name.sin_family == AF_INET6) digest(&name, offsetof(struct sockaddr_in6, sin6_flowinfo));
}

static void digest_time(const Thread *t, u64 address) {
    struct timespec time;
    if (address && peek(t, address, &time, sizeof time)) digest(&time, sizeof time);
}

void digest_arguments(const Thread *t) {
    const char *signature = signature_of(&t->call);
    for (int i = 0; signature[i]; i++) {
        u64 value = t->call.args[i];
        switch (signature[i]) {
        case '-': break;
        case 'p':
        case 's': digest_string(t, value); break;
        case 'v': digest_strings(t, value); break;
        case 'a': digest_socket_address(t, value); break;
        case 't': digest_time(t, value); break;
        case 'l': digest(&value, sizeof value); break;
        default: digest(&value, sizeof(int));
        }
    }
}
