/* signalfd. A real one is ready only for the process that polls it, so the engine could not poll a duplicate. */
#include "calls/calls.h"
#include "files/files.h"

#include <sys/signalfd.h>

struct Signalfd {
    Signalfd *next;
    const Process *process;
    u64 mask;
    Bell bell;
};

static Signalfd *signalfds;

Signalfd *find_signalfd(ino_t inode) {
    for (Signalfd *each = signalfds; each; each = each->next)
        if (each->bell.inode == inode) return each;
    return NULL;
}

void update_signalfds(const Process *process) {
    for (Signalfd *each = signalfds; each; each = each->next) {
        if (each->process != process || each->bell.ringing) continue;
        Thread *leader = find_thread(process->pid);
        if (leader && pending_signals(leader, false) & each->mask) ring(&each->bell);
    }
}

/* A descriptor that another process has inherited stays valid. It passes to the first process that reads it. */
void drop_signalfds(const Process *process) {
    for (Signalfd **link = &signalfds; *link;) {
        Signalfd *each = *link;
        if (each->process == process) each->process = NULL;
        if (!is_abandoned(&each->bell)) {
            link = &each->next;
            continue;
        }
        *link = each->next;
        close(each->bell.fd);
        free(each);
    }
}

long call_signalfd(Thread *t) {
    u64 *args = t->call.args, mask;
    long result = (int)args[0];
    Signalfd *signalfd;
    if (!peek(t, args[1], &mask, sizeof mask)) return -EFAULT;
    if (result == -1) {
        Bell bell;
        result = open_bell(t, t->call.number == SYS_signalfd4 ? args[3] : 0, &bell);
        if (result < 0) return result;
        signalfd = allocate(sizeof *signalfd);
        *signalfd = (Signalfd){.next = signalfds, .bell = bell};
        signalfds = signalfd;
    } else {
        struct stat status;
        if (!stat_descriptor(t, result, &status)) return -EBADF;
        signalfd = find_signalfd(status.st_ino);
        if (!signalfd) return -EINVAL;
    }
    signalfd->process = t->process;
    signalfd->mask = mask;
    update_signalfds(t->process);
    return result;
}

/* Take one signal from the kernel, with a call to rt_sigtimedwait in the thread's name. */
static long take_signal(Thread *t, const Signalfd *signalfd, void *data) {
    if (!(pending_signals(t, false) & signalfd->mask)) return -EAGAIN;
    shared->scratch[0] = signalfd->mask;
    long result = native_as(t, SYS_rt_sigtimedwait, SCRATCH_ADDRESS, SCRATCH_ADDRESS + sizeof(u64), 0, sizeof(u64));
    if (result < 0) return result;
    siginfo_t info;
    memcpy(&info, shared->scratch + 1, sizeof info);
    struct signalfd_siginfo record = {
        .ssi_signo = info.si_signo, .ssi_code = info.si_code, .ssi_pid = info.si_pid, .ssi_uid = info.si_uid};
    if (info.si_signo == SIGCHLD) {
        record.ssi_status = info.si_status;
    } else {
        record.ssi_int = info.si_int;
        record.ssi_ptr = (u64)info.si_ptr;
    }
    memcpy(data, &record, sizeof record);
    return sizeof record;
}

long read_signalfd(Thread *t, Signalfd *signalfd, int fd, void *data, size_t size) {
    long result = -EINVAL;
    size_t used = 0;
    signalfd->process = t->process;
    for (; size - used >= sizeof(struct signalfd_siginfo); used += result) {
        result = take_signal(t, signalfd, (char *)data + used);
        if (result < 0) break;
    }
    if (t->dead) return NO_RESULT;
    silence(&signalfd->bell, fd);
    update_signalfds(t->process);
    return used ? (long)used : result;
}

/* If the engine's descriptor is a signalfd whose signal has gone to a handler or to sigwait, make it unready. */
void refresh_signalfd(const Thread *t, int fd) {
    struct stat status;
    if (!signalfds || fstat(fd, &status) || !S_ISSOCK(status.st_mode)) return;
    Signalfd *signalfd = find_signalfd(status.st_ino);
    if (!signalfd || !signalfd->bell.ringing || signalfd->process != t->process) return;
    if (!(pending_signals(t, false) & signalfd->mask)) silence(&signalfd->bell, fd);
}
