/* The list of threads in the order of their creation, and the effects of their deaths. */
#include "threads/threads.h"
#include "calls/calls.h"

Thread *threads;
static bool any_died;
static pid_t root;
static Map start_times; /* By pid. An entry outlives its process, for a zombie. */

/* Add a thread to `process`, or to a new process of `node` if `process` is NULL. */
Thread *add_thread(pid_t tid, Process *process, int node) {
    if (!process) {
        process = allocate(sizeof *process);
        *process = (Process){.pid = tid, .pidfd = syscall(SYS_pidfd_open, tid, 0), .node = node};
        MUST(process->pidfd >= 0);
        process->limits = first_limits;
        map_put(&start_times, 0, tid, (void *)time_of(node, CLOCK_MONOTONIC));
    }
    if (!root) root = tid;
    Thread **end = &threads;
    while (*end) end = &(*end)->next;
    *end = allocate(sizeof **end);
    (*end)->tid = tid;
    (*end)->process = process;
    return *end;
}

Thread *find_thread(pid_t tid) {
    EACH_THREAD(t) {
        if (t->tid == tid && !t->dead) return t;
    }
    return NULL;
}

u64 start_time(pid_t pid) {
    return (u64)map_get(&start_times, 0, pid);
}

const char *program_name(const Thread *t) {
    static char description[96];
    char name[32];
    if (!read_proc(t->process->pid, "comm", name, sizeof name)) strcpy(name, "a program");
    name[strcspn(name, "\n")] = 0;
    snprintf(description, sizeof description, t->process->node && !is_command() ? "%s (node %d)" : "%s", name,
             t->process->node);
    return description;
}

/* Threads die in an order that the kernel chooses, so a death has no effect before `collect_dead`. */
void note_exit(pid_t tid, int status) {
    Thread *t = find_thread(tid);
    if (t) t->dead = any_died = true;
    if (tid == root) finish_with(status);
}

/* The kernel would also end the remaining processes when the engine exits, but it would discard their CPU time. */
void end_processes(void) {
    size_t living = 0;
    EACH_THREAD(t) {
        if (t->dead) continue;
        syscall(SYS_pidfd_send_signal, t->process->pidfd, SIGKILL, NULL, 0);
        living++;
    }
    for (int status; living;) {
        pid_t tid = waitpid(-1, &status, __WALL);
        if (tid < 0 && errno != EINTR) return;
        Thread *t = tid > 0 && !WIFSTOPPED(status) ? find_thread(tid) : NULL;
        if (!t) continue;
        t->dead = true;
        living--;
    }
    while (waitpid(-1, NULL, WNOHANG | __WALL) > 0) continue;
}

/* A thread that has been sent SIGKILL has left its ptrace stop. Its death can kill others. */
static void wait_for_dying(void) {
    for (bool found = true; found;) {
        found = false;
        EACH_THREAD(t) {
            unsigned long unused;
            if (t->dead || !ptrace(PTRACE_GETEVENTMSG, t->tid, 0, &unused)) continue;
            MUST(next_stop(t, false) == EXITED);
            found = true;
        }
    }
    while (waitpid(-1, NULL, WNOHANG | __WALL) > 0) continue; /* Zombies that the engine has inherited. */
}

/* The parent, the children and the waiters on shared locks are in the same node, or in the harness. */
static void announce_death(const Process *process) {
    report_loops(process);
    drop_timers(process, false);
    drop_signalfds(process);
    forget_duplicates(process);
    close(process->pidfd);
    wake_shared_futexes(process->node);
    EACH_THREAD(t) {
        Process *other = t->process;
        if (t->dead || t->tid != other->pid) continue;
        if (other->node == process->node || !other->node || !process->node) notify(other, 0);
    }
}

static void release_waiters(Thread *dead) {
    unwatch(dead);
    if (dead->clear_tid) wake_futex(dead->process, dead->clear_tid, INT32_MAX, ~0u, false);
    wake_robust_futexes(dead->process->node);
    size_t others = 0;
    EACH_THREAD(t) {
        if (t->vfork_child == dead->tid) t->vfork_child = 0;
        others += t->process == dead->process && !t->dead && !t->retired;
    }
    Thread *leader = find_thread(dead->process->pid);
    if (leader && !others) leader->retired = leader->blocked = false;
}

void collect_dead(void) {
    if (!any_died) return;
    wait_for_dying();
    EACH_THREAD(t) {
        if (t->dead) release_waiters(t);
    }
    EACH_THREAD(t) {
        if (t->dead && t->tid == t->process->pid) announce_death(t->process);
    }
    EACH_THREAD(t) {
        if (t->dead && t->tid != t->process->pid) t->process = NULL;
    }
    for (Thread **link = &threads; *link;) {
        Thread *t = *link;
        if (!t->dead) {
            link = &t->next;
            continue;
        }
        *link = t->next;
        if (t->process) free(t->process->loops);
        free(t->process);
        free(t->watched);
        free(t);
    }
    any_died = false;
    io_happened = true;
}
