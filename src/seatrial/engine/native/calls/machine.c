/* The calls that would reveal the host's size or load. They describe the same idle machine everywhere. */
#include "calls/calls.h"
#include "holds/holds.h"
#include "sandbox/sandbox.h"

#include <linux/magic.h>
#include <sys/resource.h>
#include <sys/statfs.h>
#include <sys/sysinfo.h>
#include <sys/times.h>
#include <sys/utsname.h>

#define CPUS_OF_GO 8

#define DISK_BLOCKS (1ul << 24)
#define DEFAULT_PRIORITY 20

long call_times(Thread *t) {
    long ticks = time_of(t->process->node, CLOCK_MONOTONIC) / TICK_NS;
    TRY(give(t, t->call.args[0], &(struct tms){0}, sizeof(struct tms)));
    return ticks;
}

long call_getrusage(Thread *t) {
    return give(t, t->call.args[1], &(struct rusage){0}, sizeof(struct rusage));
}

long call_getpriority(Thread *t) {
    (void)t;
    return DEFAULT_PRIORITY;
}

long call_getcpu(Thread *t) {
    unsigned zero = 0;
    TRY(give(t, t->call.args[0], &zero, sizeof zero));
    return give(t, t->call.args[1], &zero, sizeof zero);
}

int cpu_count(void) {
    return is_command() ? COMMAND_CPUS : CPUS;
}

/* Go runs one goroutine for each CPU, and a held one keeps its CPU. Go starts threads only as it needs them, so
 * further CPUs cost it little. */
long call_sched_getaffinity(Thread *t) {
    u64 mask = (1ul << (is_command() && runs_go(t->process) ? CPUS_OF_GO : cpu_count())) - 1;
    if ((unsigned)t->call.args[1] < sizeof mask) return -EINVAL;
    TRY(give(t, t->call.args[2], &mask, sizeof mask));
    return (long)sizeof mask;
}

long call_sysinfo(Thread *t) {
    struct sysinfo info;
    memset(&info, 0, sizeof info);
    info.uptime = time_of(t->process->node, CLOCK_MONOTONIC) / SECOND;
    info.totalram = MEMORY_BYTES;
    info.freeram = MEMORY_BYTES / 2;
    info.procs = info.mem_unit = 1;
    return give(t, t->call.args[0], &info, sizeof info);
}

long call_uname(Thread *t) {
    static const struct utsname name = {"Linux", "localhost", "6.1.0", "#1", MACHINE_NAME, "(none)"};
    return poke(t, t->call.args[0], &name, sizeof name) ? 0 : -EFAULT;
}

long call_statfs(Thread *t) {
    struct statfs space;
    long result = native(t);
    if (result || !peek(t, t->call.args[1], &space, sizeof space)) return result;
    if (space.f_type != PROC_SUPER_MAGIC) space.f_type = TMPFS_MAGIC; /* As /proc/mounts says. */
    space.f_bsize = space.f_frsize = PAGE_SIZE;
    space.f_blocks = space.f_bfree = space.f_bavail = space.f_files = space.f_ffree = DISK_BLOCKS;
    memset(&space.f_fsid, 0, sizeof space.f_fsid);
    return give(t, t->call.args[1], &space, sizeof space);
}

long call_getrandom(Thread *t) {
    char block[4096];
    u64 address = t->call.args[0], size = MIN(t->call.args[1], INT32_MAX);
    for (u64 at = 0; at < size; at += sizeof block) {
        size_t part = MIN(sizeof block, size - at);
        fill_random(block, part);
        if (!poke(t, address + at, block, part)) return -EFAULT;
    }
    return size;
}
