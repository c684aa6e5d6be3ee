/* /proc. A file there is known to be reproducible, is replaced, or does not exist. */
#include "files/files.h"
#include "guest/control.h"
#include "network/network.h"

#include <fnmatch.h>
#include <sys/mman.h>

#define PF_FORKNOEXEC 0x40

typedef bool Writer(FILE *out, pid_t pid);

static const char *const reproducible_of_process[] = {
    "cmdline",         "comm", "environ", "exe",    "limits",  "children", "oom_score_adj",
    "coredump_filter", "fd/*", "cwd/*",   "root/*", "net/udp", "net/udp6",
};
static const char *const reproducible[] = {"net/udp", "net/udp6", "sys/kernel/ostype", "sys/kernel/hostname"};
static const struct {
    const char *name, *content;
} constants[] = {
    {"stat", "cpu  2 0 2 2 0 0 0 0 0 0\ncpu0 1 0 1 1 0 0 0 0 0 0\ncpu1 1 0 1 1 0 0 0 0 0 0\nbtime 1800000000\n"},
    {"meminfo", "MemTotal: 8388608 kB\nMemFree: 4194304 kB\nMemAvailable: 4194304 kB\nBuffers: 0 kB\nCached: 0 kB\n"
                "SwapTotal: 0 kB\nSwapFree: 0 kB\n"},
    {"cpuinfo", "processor\t: 0\ncpu MHz\t\t: 1000.000\n\nprocessor\t: 1\ncpu MHz\t\t: 1000.000\n\n"},
    {"loadavg", "0.00 0.00 0.00 1/1 1\n"},
    {"uptime", "1000.00 1000.00\n"},
    {"mounts", "tmpfs / tmpfs rw 0 0\n"},
    {"mountinfo", "1 1 0:1 / / rw - tmpfs tmpfs rw\n"},
    {"version", "Linux version 6.1.0\n"},
    {"filesystems", "nodev\ttmpfs\nnodev\tproc\n"},
    {"net/if_inet6", "00000000000000000000000000000001 01 80 10 80       lo\n"},
    {"sys/kernel/osrelease", "6.1.0\n"},
    {"sys/fs/file-max", "1048576\n"},
    {"sys/kernel/pid_max", "4194304\n"},
    {"sys/net/core/somaxconn", "4096\n"},
    {"sys/vm/overcommit_memory", "1\n"},
    {"sys/vm/max_map_count", "1048576\n"},
    {"sys/kernel/random/boot_id", "00000000-0000-4000-8000-000000000000\n"},
};

typedef struct {
    char name[64], state;
    int parent, group, session, threads, exit_status;
    unsigned flags;
} Summary;

/* A traced thread is always stopped, so the state is the engine's own view. */
static bool summarize(pid_t pid, Summary *summary) {
    char text[2048];
    if (!read_proc(pid, "stat", text, sizeof text)) return false;
    const char *start = strchr(text, '(') + 1, *end = strrchr(text, ')');
    *summary = (Summary){.threads = 0};
    snprintf(summary->name, sizeof summary->name, "%.*s", (int)(end - start), start);
    sscanf(end, ") %c %d %d %d %*d %*d %u", &summary->state, &summary->parent, &summary->group, &summary->session,
           &summary->flags);
    const Thread *thread = find_thread(pid);
    if (summary->state == 'Z') summary->exit_status = atoi(strrchr(text, ' '));
    else summary->state = thread && thread->process->paused ? 'T' : 'S';
    EACH_THREAD(t) summary->threads += thread && t->process == thread->process;
    return true;
}

static bool write_stat(FILE *out, pid_t pid) {
    Summary s;
    if (!summarize(pid, &s)) return false;
    fprintf(out, "%d (%s) %c %d %d %d 0 -1 %u 0 0 0 0 0 0 0 0 20 0 %d 0 %lu 4096000 1000", pid, s.name, s.state,
            s.parent, s.group, s.session, s.flags & PF_FORKNOEXEC, MAX(s.threads, 1), start_time(pid) / TICK_NS);
    for (int field = 25; field < 52; field++) fputs(" 0", out);
    return fprintf(out, " %d\n", s.exit_status) > 0;
}

static bool write_status(FILE *out, pid_t pid) {
    Summary s;
    if (!summarize(pid, &s)) return false;
    const Thread *thread = find_thread(pid);
    int user = getuid();
    fprintf(out, "Name:\t%s\nState:\t%c\nTgid:\t%d\nPid:\t%d\nPPid:\t%d\nTracerPid:\t0\n", s.name, s.state,
            thread ? thread->process->pid : pid, pid, s.parent);
    fprintf(out, "Uid:\t%d\t%d\t%d\t%d\nGid:\t%d\t%d\t%d\t%d\n", user, user, user, user, user, user, user, user);
    return fprintf(out, "VmSize:\t4000 kB\nVmRSS:\t4000 kB\nThreads:\t%d\nCapEff:\t0000000000000000\n",
                   MAX(s.threads, 1)) > 0;
}

/* Store up to `capacity` descendants of a subreaper, parents first, and return how many there are. */
long list_members(const Thread *t, pid_t subreaper, u64 address, u64 capacity) {
    u64 count = 0;
    EACH_THREAD(other) {
        const Process *process = other->process;
        Summary s;
        if (other->dead || other->tid != process->pid || process->subreaper != subreaper) continue;
        if (!subreaper || !summarize(process->pid, &s)) continue;
        Member member = {process->pid,
                         s.parent,
                         start_time(process->pid) / TICK_NS,
                         process->paused,
                         (s.flags & PF_FORKNOEXEC) != 0,
                         ""};
        memcpy(member.name, s.name, sizeof member.name - 1);
        if (count < capacity) TRY(give(t, address + count * sizeof member, &member, sizeof member));
        count++;
    }
    return count;
}

static bool write_statm(FILE *out, pid_t pid) {
    (void)pid;
    return fputs("1000 1000 0 0 0 0 0\n", out) >= 0;
}

static bool write_uuid(FILE *out, pid_t pid) {
    (void)pid;
    u64 bits[2];
    fill_random(bits, sizeof bits);
    return fprintf(out, "%08lx-0000-4000-8000-%012lx\n", bits[0] >> 32, bits[1] >> 16) > 0;
}

static bool write_tcp(FILE *out, pid_t pid) {
    const Thread *thread = find_thread(pid);
    if (thread) write_listeners(out, thread->process->node, AF_INET);
    return thread;
}

static bool write_tcp6(FILE *out, pid_t pid) {
    const Thread *thread = find_thread(pid);
    if (thread) write_listeners(out, thread->process->node, AF_INET6);
    return thread;
}

/* Omit the devices and inode numbers. */
static bool write_maps(FILE *out, pid_t pid) {
    char path[64], line[PATH_BYTES + 128], range[40], access[8], offset[20];
    snprintf(path, sizeof path, "/proc/%d/maps", pid);
    FILE *maps = fopen(path, "r");
    if (!maps) return false;
    for (int name; fgets(line, sizeof line, maps);) {
        if (sscanf(line, "%39s %7s %19s %*s %*s%n", range, access, offset, &name) != 3) continue;
        if (strstr(line, "[vsyscall]")) continue;               /* Only some kernels have it. */
        if (strstr(line, " [heap]")) strcpy(line + name, "\n"); /* Older ones give this name to the bss too. */
        fprintf(out, "%s %s %s 00:00 0 %s", range, access, offset, line + name + strspn(line + name, " "));
    }
    fclose(maps);
    return true;
}

static const struct {
    const char *name;
    Writer *write;
} writers[] = {{"stat", write_stat}, {"status", write_status}, {"statm", write_statm}, {"maps", write_maps}};

/* Open a file with this content, or with the output of `write`, in place of the one that the thread asked for. It
 * has no name, so a program cannot redirect the engine's write with a link. */
static long open_replacement(Thread *t, int flags, const char *content, Writer *write, pid_t pid) {
    if ((flags & O_ACCMODE) != O_RDONLY) return -EACCES;
    strcpy((char *)shared->scratch, "proc");
    long fd = native_as(t, SYS_memfd_create, SCRATCH_ADDRESS, flags & O_CLOEXEC ? MFD_CLOEXEC : 0, 0, 0);
    if (fd < 0) return fd;
    FILE *out = fdopen(borrow(t, fd), "w");
    MUST(out);
    bool exists = true;
    if (write) exists = write(out, pid);
    else fputs(content, out);
    rewind(out);
    MUST(!fclose(out));
    if (exists) return fd;
    native_as(t, SYS_close, fd, 0, 0, 0);
    return -ENOENT;
}

static bool matches(const char *name, const char *const *patterns, size_t count) {
    while (count--)
        if (!fnmatch(patterns[count], name, 0)) return true;
    return false;
}

/* If `*name` starts with the directory of a process or thread, skip that and return its ID. Otherwise return 0. */
static pid_t skip_process(const Thread *t, const char **name) {
    size_t size = strcspn(*name, "/");
    pid_t pid = atoi(*name);
    if (!strncmp(*name, "self/", 5)) pid = t->process->pid;
    if (!strncmp(*name, "thread-self/", 12)) pid = t->tid;
    if (pid <= 0) return 0;
    *name += size + ((*name)[size] == '/');
    int used = 0;
    pid_t tid;
    if (sscanf(*name, "task/%d/%n", &tid, &used) != 1 || !used) return pid;
    *name += used;
    return tid;
}

long open_proc(Thread *t, const char *path, int flags) {
    const char *name = path + strlen("/proc/");
    struct stat status;
    if (!strncmp(name, "1/fd", 4)) return -EACCES; /* The engine's descriptors depend on its options. */
    if (flags & O_DIRECTORY || (!stat(path, &status) && S_ISDIR(status.st_mode))) return native(t);
    pid_t pid = skip_process(t, &name);
    for (size_t i = 0; pid && i < LENGTH(writers); i++)
        if (!strcmp(name, writers[i].name)) return open_replacement(t, flags, NULL, writers[i].write, pid);
    for (size_t i = 0; i < LENGTH(constants); i++)
        if (!strcmp(name, constants[i].name)) return open_replacement(t, flags, constants[i].content, NULL, 0);
    if (!strcmp(name, "net/tcp")) return open_replacement(t, flags, NULL, write_tcp, pid ?: t->tid);
    if (!strcmp(name, "net/tcp6")) return open_replacement(t, flags, NULL, write_tcp6, pid ?: t->tid);
    if (!strcmp(name, "sys/kernel/random/uuid")) return open_replacement(t, flags, NULL, write_uuid, 0);
    if (!pid) return matches(name, reproducible, LENGTH(reproducible)) ? native(t) : -ENOENT;
    bool exists = pid != getpid() && matches(name, reproducible_of_process, LENGTH(reproducible_of_process));
    return exists ? native(t) : -ENOENT;
}
