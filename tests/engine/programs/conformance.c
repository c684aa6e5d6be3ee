/* `conformance CASE` exits with 0 and prints the same on Linux and under the engine. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/aio_abi.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sem.h>
#include <sys/sendfile.h>
#include <sys/signalfd.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/timerfd.h>
#include <sys/timex.h>
#include <sys/wait.h>
#include <unistd.h>

#include "processor.h"

#define CHECK(ok) ((ok) ? (void)0 : (printf("line %d: %s (%m)\n", __LINE__, #ok), exit(1)))
#define FAILS(call, error) CHECK((call) == -1 && errno == (error))
#define MS 1000000

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static volatile int counter, handled;
static int channel[2];

static long now(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * 1000000000 + t.tv_nsec;
}

static pthread_t start(void *(*work)(void *), long argument) {
    pthread_t thread;
    CHECK(!pthread_create(&thread, NULL, work, (void *)argument));
    return thread;
}

static int status_of(pid_t child) {
    int status;
    CHECK(waitpid(child, &status, 0) == child);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
}

static void *take_turns(void *id) {
    for (int round = 0; round < 50; round++) {
        pthread_mutex_lock(&lock);
        while (counter % 4 != (long)id) pthread_cond_wait(&changed, &lock);
        counter++;
        pthread_cond_broadcast(&changed);
        pthread_mutex_unlock(&lock);
    }
    return NULL;
}

static void threads(void) {
    pthread_t all[4];
    for (int i = 0; i < 4; i++) all[i] = start(take_turns, i);
    for (int i = 0; i < 4; i++) pthread_join(all[i], NULL);
    CHECK(counter == 200);
}

static void *outlive(void *main_thread) {
    pthread_join((pthread_t)main_thread, NULL);
    puts("outlived the main thread");
    return NULL;
}

static void *replace_image(void *unused) {
    execl("/bin/sh", "sh", "-c", "exit 7", NULL);
    return unused;
}

static void thread_exits(void) {
    pid_t child = fork();
    if (!child) start(outlive, pthread_self()), pthread_exit(NULL);
    CHECK(status_of(child) == 0);
    if (!(child = fork())) start(replace_image, 0), pause();
    CHECK(status_of(child) == 7);
}

static void futexes(void) {
    struct timespec soon;
    long began = now();
    clock_gettime(CLOCK_REALTIME, &soon);
    soon.tv_sec += (soon.tv_nsec + 20 * MS) / (1000 * MS);
    soon.tv_nsec = (soon.tv_nsec + 20 * MS) % (1000 * MS);
    pthread_mutex_lock(&lock);
    CHECK(pthread_cond_timedwait(&changed, &lock, &soon) == ETIMEDOUT && now() - began >= 19 * MS);
    struct { sem_t ready; pthread_mutex_t robust; } *both = mmap(NULL, 4096, 3, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pthread_mutexattr_t attributes;
    pthread_mutexattr_init(&attributes);
    pthread_mutexattr_setpshared(&attributes, 1);
    pthread_mutexattr_setrobust(&attributes, PTHREAD_MUTEX_ROBUST);
    pthread_mutex_init(&both->robust, &attributes);
    sem_init(&both->ready, 1, 0);
    if (!fork()) pthread_mutex_lock(&both->robust), sem_post(&both->ready), usleep(10000), _exit(0);
    CHECK(!sem_wait(&both->ready) && pthread_mutex_lock(&both->robust) == EOWNERDEAD);
}

static void count(int number) { handled += number > 0; }
static void feed(int number) { CHECK(write(channel[1], &number, 1) == 1); }
static void every(int microseconds) { setitimer(ITIMER_REAL, &(struct itimerval){{0, microseconds}, {0, microseconds}}, NULL); }

static void signals(void) {
    char byte;
    struct timespec left;
    sigset_t set, none;
    CHECK(!pipe(channel));
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = count}, NULL);
    every(5000);
    FAILS(read(channel[0], &byte, 1), EINTR);
    FAILS(nanosleep(&(struct timespec){100, 0}, &left), EINTR);
    CHECK(left.tv_sec > 50 && left.tv_sec <= 100);
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = feed, .sa_flags = SA_RESTART}, NULL);
    CHECK(read(channel[0], &byte, 1) == 1);
    every(0);
    sigemptyset(&none), sigemptyset(&set), sigaddset(&set, SIGUSR1), sigaddset(&set, SIGCHLD);
    signal(SIGUSR1, count), sigprocmask(SIG_BLOCK, &set, NULL), raise(SIGUSR1);
    handled = 0;
    FAILS(ppoll(NULL, 0, NULL, &none), EINTR);
    CHECK(handled == 1);
    FAILS(sigtimedwait(&set, NULL, &(struct timespec){0, MS}), EAGAIN);
    struct signalfd_siginfo info;
    int fd = signalfd(-1, &set, 0);
    pid_t child = fork();
    if (!child) usleep(5000), _exit(3);
    CHECK(poll(&(struct pollfd){fd, POLLIN, 0}, 1, -1) == 1 && read(fd, &info, sizeof info) == sizeof info);
    CHECK(info.ssi_signo == SIGCHLD && info.ssi_status == 3 && !poll(&(struct pollfd){fd, POLLIN, 0}, 1, 0));
    close(channel[0]);
    if (!(child = fork())) _exit(write(channel[1], "x", 1));
    CHECK(status_of(child) == -SIGPIPE);
}

static void timers(void) {
    unsigned long expirations;
    struct epoll_event event = {EPOLLIN, {0}};
    int fd = timerfd_create(CLOCK_MONOTONIC, 0), poller = epoll_create1(0);
    long began = now();
    CHECK(!timerfd_settime(fd, 0, &(struct itimerspec){{0, 2 * MS}, {0, 10 * MS}}, NULL));
    CHECK(!epoll_ctl(poller, EPOLL_CTL_ADD, fd, &event) && epoll_wait(poller, &event, 1, -1) == 1);
    CHECK(now() - began >= 10 * MS && !usleep(10000) && read(fd, &expirations, 8) == 8 && expirations >= 5);
    CHECK(!timerfd_settime(fd, 0, &(struct itimerspec){0}, NULL) && !epoll_wait(poller, &event, 1, 5));
    timer_t timer;
    sigset_t set;
    siginfo_t info;
    sigemptyset(&set), sigaddset(&set, SIGUSR2), sigprocmask(SIG_BLOCK, &set, NULL);
    CHECK(!timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_signo = SIGUSR2, .sigev_value = {42}}, &timer));
    CHECK(!timer_settime(timer, 0, &(struct itimerspec){{0}, {0, MS}}, NULL));
    CHECK(sigwaitinfo(&set, &info) == SIGUSR2 && info.si_value.sival_int == 42 && info.si_code == SI_TIMER);
    CHECK(alarm(50) == 0 && alarm(0) > 40);
}

static int bound_socket(int type, struct sockaddr_in *address) {
    int fd = socket(AF_INET, type, 0);
    *address = (struct sockaddr_in){AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {0}};
    CHECK(!bind(fd, (void *)address, sizeof *address) && !getsockname(fd, (void *)address, &(socklen_t){16}));
    return fd;
}

static void connect_pair(int *client, int *server) {
    struct sockaddr_in address, seen, own;
    int listener = bound_socket(SOCK_STREAM, &address), other = socket(AF_INET, SOCK_STREAM, 0);
    FAILS(connect(other, (void *)&address, sizeof address), ECONNREFUSED);
    CHECK(!listen(listener, 5));
    FAILS(bind(socket(AF_INET, SOCK_STREAM, 0), (void *)&address, sizeof address), EADDRINUSE);
    CHECK(!connect(*client = socket(AF_INET, SOCK_STREAM, 0), (void *)&address, sizeof address));
    CHECK((*server = accept(listener, (void *)&seen, &(socklen_t){16})) >= 0);
    CHECK(!getsockname(*client, (void *)&own, &(socklen_t){16}) && own.sin_port == seen.sin_port);
}

static void tcp(void) {
    static char sent[12 << 20], received[sizeof sent];
    int client, server, value = 1;
    connect_pair(&client, &server);
    CHECK(!setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &value, 4));
    CHECK(!getsockopt(client, IPPROTO_TCP, TCP_NODELAY, &value, &(socklen_t){4}) && value);
    for (size_t i = 0; i < sizeof sent; i += 251) sent[i] = i;
    if (!fork()) CHECK(write(client, sent, sizeof sent) == sizeof sent && !shutdown(client, SHUT_WR)), _exit(0);
    usleep(50000);
    CHECK(recv(server, received, sizeof sent, MSG_WAITALL) == sizeof sent && !memcmp(sent, received, sizeof sent));
    CHECK(read(server, received, 1) == 0);
    int file = memfd_create("data", 0);
    CHECK(write(file, "reply", 5) == 5 && sendfile(server, file, &(off_t){0}, 9) == 5 && read(client, received, 9) == 5);
    setsockopt(client, SOL_SOCKET, SO_RCVTIMEO, &(struct timeval){0, 5000}, sizeof(struct timeval));
    FAILS(read(client, received, 1), EAGAIN);
}

static void resets(void) {
    int client, server;
    char byte;
    connect_pair(&client, &server);
    CHECK(write(client, "x", 1) == 1 && poll(&(struct pollfd){server, POLLIN, 0}, 1, -1) == 1 && !close(server));
    FAILS(read(client, &byte, 1), ECONNRESET);
    connect_pair(&client, &server);
    CHECK(!close(server) && read(client, &byte, 1) == 0 && write(client, "x", 1) == 1);
    CHECK(poll(&(struct pollfd){client, 0, 0}, 1, -1) == 1);
    FAILS(send(client, "x", 1, MSG_NOSIGNAL), EPIPE);
}

static void udp(void) {
    struct sockaddr_in first, second, source;
    int a = bound_socket(SOCK_DGRAM, &first), b = bound_socket(SOCK_DGRAM, &second);
    char text[8];
    for (int i = 0; i < 30; i++) CHECK(sendto(a, "hello", 5, 0, (void *)&second, sizeof second) == 5);
    for (int i = 0; i < 30; i++) CHECK(recvfrom(b, text, 3, 0, (void *)&source, &(socklen_t){16}) == 3);
    CHECK(source.sin_port == first.sin_port && !memcmp(text, "hel", 3));
    struct mmsghdr batch[2] = {{{&second, sizeof second, &(struct iovec){text, 2}, 1}}};
    batch[1] = batch[0];
    CHECK(sendmmsg(a, batch, 2, 0) == 2 && read(b, text, 8) == 2 && read(b, text, 8) == 2);
    CHECK(!close(b) && !connect(a, (void *)&second, sizeof second) && write(a, "x", 1) == 1);
    FAILS(read(a, text, 1), ECONNREFUSED);
}

static void processes(void) {
    pid_t child = vfork();
    if (!child) execl("/bin/sh", "sh", "-c", "echo a | tr a b; exit 5", NULL), _exit(1);
    CHECK(status_of(child) == 5);
    char byte;
    CHECK(!pipe(channel));
    if (!(child = fork())) setsid(), fork(), start(take_turns, 1), feed(1), pause();
    CHECK(read(channel[0], &byte, 1) == 1 && read(channel[0], &byte, 1) == 1 && !close(channel[1]));
    CHECK(!kill(child, SIGSTOP) && !killpg(child, SIGKILL) && status_of(child) == -SIGKILL);
    CHECK(read(channel[0], &byte, 1) == 0);
    if (!(child = fork())) pause();
    CHECK(!kill(child, SIGTERM) && status_of(child) == -SIGTERM);
    FAILS(wait(NULL), ECHILD);
}

static void fifos(void) {
    char byte;
    CHECK(!mkfifo("fifo", 0600));
    for (int is_late_writer = 0; is_late_writer < 2; is_late_writer++) { /* Either end may come first. */
        long began = now();
        pid_t child = fork();
        if (!child) {
            usleep(is_late_writer * 30000);
            CHECK(write(open("fifo", O_WRONLY), "x", 1) == 1);
            _exit(now() - began < 30 * MS);
        }
        usleep(!is_late_writer * 30000);
        int fd = open("fifo", O_RDONLY);
        CHECK(now() - began >= 30 * MS && !(fcntl(fd, F_GETFL) & O_NONBLOCK) && status_of(child) == 0);
        CHECK(read(fd, &byte, 1) == 1 && poll(&(struct pollfd){fd, POLLIN, 0}, 1, -1) == 1 && !read(fd, &byte, 1));
        close(fd);
    }
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = count}, NULL);
    every(5000);
    FAILS(open("fifo", O_RDONLY), EINTR);
    FAILS(open("fifo", O_WRONLY | O_NONBLOCK), ENXIO); /* The interrupted reader has left no end open. */
    sigaction(SIGALRM, &(struct sigaction){.sa_handler = count, .sa_flags = SA_RESTART}, NULL);
    pid_t child = fork();
    if (!child) { /* A waiting reader counts as one. */
        while (open("fifo", O_WRONLY | O_NONBLOCK) < 0) usleep(20000);
        pause();
    }
    CHECK(open("fifo", O_RDONLY) >= 0 && !kill(child, SIGKILL) && status_of(child) == -SIGKILL);
}

static void files(void) {
    struct stat before, after;
    int fd = open("file", O_RDWR | O_CREAT, 0600), semaphore = semget(IPC_PRIVATE, 1, 0600);
    CHECK(!fstat(fd, &before) && !usleep(30000) && write(fd, "x", 1) == 1 && !fsync(fd) && !stat("file", &after));
    CHECK(before.st_ino == after.st_ino && memcmp(&before.st_mtim, &after.st_mtim, sizeof after.st_mtim));
    CHECK(!futimens(fd, (struct timespec[]){{5, 0}, {7, 0}}) && !fstat(fd, &after) && after.st_mtime == 7);
    CHECK(after.st_atime == 5);
    CHECK(!flock(fd, LOCK_EX));
    pid_t child = fork();
    if (!child) {
        int own = open("file", O_RDWR);
        FAILS(flock(own, LOCK_EX | LOCK_NB), EWOULDBLOCK);
        CHECK(!semop(semaphore, &(struct sembuf){0, 1, 0}, 1) && !flock(own, LOCK_EX));
        _exit(lseek(own, 0, SEEK_END));
    }
    CHECK(!semop(semaphore, &(struct sembuf){0, -1, 0}, 1) && !semctl(semaphore, 0, IPC_RMID) && !usleep(10000));
    CHECK(write(fd, "y", 1) == 1 && !flock(fd, LOCK_UN) && status_of(child) == 2);
}

static aio_context_t context;

static void *submit_write(void *fd) {
    static struct iocb request = {.aio_lio_opcode = IOCB_CMD_PWRITE, .aio_nbytes = 3, .aio_offset = 2};
    request.aio_fildes = (long)fd, request.aio_buf = (long)"abc";
    CHECK(!usleep(10000) && syscall(SYS_io_submit, context, 1, &(struct iocb *){&request}) == 1);
    return NULL;
}

static void asynchronous_io(void) {
    struct io_event event;
    char text[5];
    int fd = open("file", O_RDWR | O_CREAT, 0600);
    CHECK(!syscall(SYS_io_setup, 1, &context));
    CHECK(!syscall(SYS_io_getevents, context, 1, 1, &event, &(struct timespec){0, MS}));
    start(submit_write, fd);
    CHECK(syscall(SYS_io_getevents, context, 1, 1, &event, NULL) == 1 && event.res == 3);
    CHECK(read(fd, text, 5) == 5 && !memcmp(text + 2, "abc", 3) && !syscall(SYS_io_destroy, context));
}

/* psutil computes a process's start time in this way, and Patroni compares it with that in a pid file. */
static void machine(void) {
    struct timex clock = {0};
    long boot = 0, ticks = 0;
    char line[4096];
    CHECK(adjtimex(&clock) >= 0 && labs(clock.time.tv_sec - time(NULL)) < 60);
    for (FILE *in = fopen("/proc/stat", "r"); fgets(line, sizeof line, in);) sscanf(line, "btime %ld", &boot);
    FILE *own = fopen("/proc/self/stat", "r");
    for (int field = 1; field < 22; field++) CHECK(fscanf(own, "%s", line) == 1);
    CHECK(fscanf(own, "%ld", &ticks) == 1 && labs(boot + ticks / 100 - time(NULL)) < 300);
    CHECK(fgets(line, sizeof line, fopen("/proc/sys/kernel/random/uuid", "r")) && strlen(line) == 37);
    for (long work = 1, took = 0; took <= 1000; work *= 2) { /* A calibration loop ends. */
        CHECK(work < 1 << 20);
        long began = now();
        for (volatile long i = 0; i < work; i++) continue;
        took = now() - began;
    }
}

/* ss, netstat and lsof find the owner of a listening socket in this way. */
static void listeners(void) {
    struct sockaddr_in address;
    struct stat status;
    char line[256];
    unsigned long port, inode, found = 0;
    int fd = bound_socket(SOCK_STREAM, &address);
    CHECK(!listen(fd, 1) && !fstat(fd, &status));
    for (FILE *in = fopen("/proc/net/tcp", "r"); !found && fgets(line, sizeof line, in);)
        if (sscanf(line, "%*d: 0100007F:%lx %*s 0A %*s %*s %*s %*d %*d %lu", &port, &inode) == 2)
            found = port == ntohs(address.sin_port) && inode == status.st_ino;
    CHECK(found);
}

static void *release(void *unused) {
    usleep(1000);
    handled = 1;
    return unused;
}

static void spins(void) {
    start(release, 0);
    while (!handled) pause_cpu();
    for (long began = now(); now() - began < 20 * MS;) continue;
}

static long modified(const char *path) {
    struct stat status;
    CHECK(!stat(path, &status));
    return status.st_mtim.tv_sec * 1000000000 + status.st_mtim.tv_nsec;
}

#define CHANGES_TIME(path, action) (before = modified(path), usleep(30000), CHECK((action) && modified(path) != before))

static void times_of_files(void) {
    long before;
    CHECK(!mkdir("sub", 0700));
    int fd = open("sub/file", O_RDWR | O_CREAT, 0600);
    CHANGES_TIME("sub", !link("sub/file", "sub/lock") && !unlink("sub/lock"));
    CHANGES_TIME("sub", !rename("sub/file", "sub/other"));
    CHANGES_TIME("sub", creat("sub/new", 0600) >= 0 && !rename("sub/new", "new"));
    CHECK(!ftruncate(fd, 4096));
    char *page = mmap(NULL, 4096, PROT_WRITE, MAP_SHARED, fd, 0);
    CHANGES_TIME("sub/other", (*page = 1) && !msync(page, 4096, MS_ASYNC));
}

static void limits(void) {
    struct rlimit limit;
    int fd = open("file", O_RDWR | O_CREAT, 0600);
    signal(SIGXFSZ, SIG_IGN);
    CHECK(!setrlimit(RLIMIT_FSIZE, &(struct rlimit){1000, 1000}) && pwrite(fd, "abc", 3, 998) == 2);
    FAILS(pwrite(fd, "c", 1, 1000), EFBIG);
    CHECK(!setrlimit(RLIMIT_NOFILE, &(struct rlimit){10, 20}) && dup2(fd, 9) == 9);
    FAILS(dup2(fd, 10), EBADF);
    FAILS(setrlimit(RLIMIT_NOFILE, &(struct rlimit){21, 20}), EINVAL);
    pid_t child = fork();
    if (!child) _exit(getrlimit(RLIMIT_NOFILE, &limit) ?: limit.rlim_cur + limit.rlim_max);
    CHECK(status_of(child) == 30);
    Elf64_auxv_t entries[64] = {0};
    prctl(0x41555856 /* PR_GET_AUXV */, entries, sizeof entries, 0, 0);
    for (Elf64_auxv_t *each = entries; each->a_type; each++)
        CHECK(each->a_type != AT_SYSINFO_EHDR || !memcmp((void *)each->a_un.a_val, ELFMAG, SELFMAG));
}

static void *lock_and_end(void *unused) {
    pthread_mutex_lock(&lock);
    handled = 1;
    usleep(50000);
    return unused;
}

static void robust_mutexes(void) {
    pthread_mutexattr_t robust;
    pthread_mutexattr_init(&robust);
    pthread_mutexattr_setrobust(&robust, PTHREAD_MUTEX_ROBUST);
    pthread_mutex_init(&lock, &robust);
    start(lock_and_end, 0);
    while (!handled) usleep(1000);
    CHECK(pthread_mutex_lock(&lock) == EOWNERDEAD);
}

static void discarding(void) {
    struct sockaddr_in at = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), sender = socket(AF_INET, SOCK_STREAM, 0);
    char rest[4] = "";
    CHECK(!bind(listener, (void *)&at, sizeof at) && !listen(listener, 1));
    CHECK(!getsockname(listener, (void *)&at, &(socklen_t){sizeof at}) && !connect(sender, (void *)&at, sizeof at));
    int receiver = accept(listener, NULL, NULL);
    CHECK(write(sender, "skipped", 7) == 7 && recv(receiver, NULL, 4, MSG_TRUNC) == 4);
    CHECK(read(receiver, rest, 3) == 3 && !strcmp(rest, "ped"));
}

/* The remaining cases run only under the engine. */

static void *announce(void *id) {
    for (int i = 0; i < 5; i++) dprintf(1, "%ld", (long)id);
    return NULL;
}

static void chance(void) {
    pthread_t all[4];
    long random[2];
    struct stat status;
    for (int i = 0; i < 4; i++) all[i] = start(announce, i);
    for (int i = 0; i < 4; i++) pthread_join(all[i], NULL);
    CHECK(getrandom(random, 8, 0) == 8 && read(open("/dev/urandom", O_RDONLY), random + 1, 8) == 8);
    CHECK(!pipe(channel) && !fstat(channel[0], &status) && !sleep(86400));
    printf("\n%lx %lx %p %d %ld %llu %lu\n", random[0], random[1], malloc(1), getpid(), now(), read_counter(), status.st_ino);
}

/* The host's own limit and file system would decide these. */
static void fixed_limits(void) {
    static char block[1024] __attribute__((aligned(512)));
    CHECK(!setrlimit(RLIMIT_NOFILE, &(struct rlimit){65536, 65536}));
    int fd = open("file", O_RDWR | O_CREAT | O_DIRECT, 0600);
    if (fd < 0) return; /* Before Linux 6.6, the engine reports that it lacks O_DIRECT. */
    FAILS(pwrite(fd, block, 100, 0), EINVAL);
    FAILS(pwrite(fd, block, 512, 3), EINVAL);
    CHECK(pwrite(fd, block, 512, 512) == 512);
}

static void counts_forever(void) {
    while (!handled) counter++;
}

static void unknown_call(void) { syscall(SYS_msgget, 0, 0); }
static void deadlock(void) { pause(); }

int main(int argc, char **argv) {
#define CASE(name) if (argc > 1 && !strcmp(argv[1], #name)) return name(), puts("passed"), 0
    setvbuf(stdout, NULL, _IONBF, 0);
    CASE(threads); CASE(thread_exits); CASE(futexes); CASE(signals); CASE(timers); CASE(tcp); CASE(resets); CASE(udp);
    CASE(processes); CASE(files); CASE(fifos); CASE(asynchronous_io); CASE(machine); CASE(spins);
    CASE(times_of_files); CASE(limits); CASE(robust_mutexes); CASE(discarding); CASE(fixed_limits);
    CASE(listeners); CASE(chance); CASE(counts_forever); CASE(unknown_call); CASE(deadlock);
    return 2;
}
