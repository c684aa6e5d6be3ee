/* The namespaces and the file system of a run. None of this needs a privilege.
 *
 * The root directory is a new tmpfs. The host's directories that were named with --share appear in it read-only.
 * Those named with --layer can be written, without an effect on the host.
 */
#include "sandbox/sandbox.h"
#include "calls/calls.h"

#include <linux/mount.h>
#include <net/if.h>
#include <netinet/in.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>

#define NOBODY 65534 /* Files of unmapped users show this owner too, so the caller's identity is invisible. */
#define RECURSIVE 0x8000

__asm__(".pushsection .rodata\nvdso_start: .incbin \"vdso.bin\"\nvdso_end:\n.popsection");
__asm__(".pushsection .rodata\npreload_start: .incbin \"preload.bin\"\npreload_end:\n.popsection");
__asm__(".pushsection .rodata\njvm_start: .incbin \"jvm.bin\"\njvm_end:\n.popsection");
__asm__(".pushsection .rodata\nsubreaper_start: .incbin \"subreaper.bin\"\nsubreaper_end:\n.popsection");
/* Unless these are hidden, arm64 reaches them through the GOT, in which its linker gives all the same address. */
#pragma GCC visibility push(hidden)
extern const char vdso_start[], vdso_end[], preload_start[], preload_end[], subreaper_start[], subreaper_end[];
extern const char jvm_start[], jvm_end[];
#pragma GCC visibility pop

Shared *shared;
dev_t private_device, proc_device;
ino_t output_inode;
static int work_directory = -1, export_directory = -1;

void require(bool ok, const char *action) {
    if (ok) return;
    fail("cannot %s: %s. The exact environment needs Linux 5.12 or later with unprivileged user namespaces: set the "
         "sysctl kernel.apparmor_restrict_unprivileged_userns=0 (Ubuntu) and user.max_user_namespaces above 0",
         action, strerror(errno));
}

static bool write_file(const char *path, const char *text) {
    int fd = open(path, O_WRONLY | O_CREAT, 0644);
    bool written = fd >= 0 && write(fd, text, strlen(text)) >= 0;
    if (fd >= 0) close(fd);
    return written;
}

static void enter_namespaces(void) {
    char users[64], groups[64];
    snprintf(users, sizeof users, "%d %u 1", NOBODY, geteuid());
    snprintf(groups, sizeof groups, "%d %u 1", NOBODY, getegid());
    require(!unshare(CLONE_NEWUSER | CLONE_NEWPID | OWN_NAMESPACES), "create namespaces");
    require(write_file("/proc/self/setgroups", "deny") && write_file("/proc/self/uid_map", users) &&
                write_file("/proc/self/gid_map", groups),
            "map the user into a namespace");
}

static void request_stop(int number) {
    (void)number;
    stop_requested = true;
}

static sigset_t awaited_signals(void) {
    sigset_t signals;
    sigemptyset(&signals);
    sigaddset(&signals, SIGINT);
    sigaddset(&signals, SIGTERM);
    sigaddset(&signals, SIGCHLD);
    return signals;
}

/* Stay outside the PID namespace, and pass a request to stop on to the child. It is unreaped, so its pid is valid. */
static _Noreturn void wait_outside(pid_t child) {
    sigset_t signals = awaited_signals();
    for (;;) {
        int status, number = sigwaitinfo(&signals, NULL);
        if (waitpid(child, &status, WNOHANG) == child) _exit(WIFEXITED(status) ? WEXITSTATUS(status) : ENGINE_FAILED);
        if (number == SIGINT || number == SIGTERM) kill(child, SIGTERM);
    }
}

/* Fork a child that dies with this process. Return its ID, or 0 in the child. */
static pid_t fork_below(void) {
    int parent = syscall(SYS_pidfd_open, getpid(), 0);
    require(parent >= 0, "open a process descriptor");
    pid_t child = fork();
    require(child >= 0, "start a process in a namespace");
    if (child) return child;
    MUST(!prctl(PR_SET_PDEATHSIG, SIGKILL));
    if (poll(&(struct pollfd){parent, POLLIN, 0}, 1, 0)) _exit(ENGINE_FAILED); /* The parent has died already. */
    close(parent);
    return 0;
}

/* Continue in a new PID namespace below that of the template, once a copy of the template is in it. */
static void descend_with_copy(void) {
    int copied[2];
    char done;
    require(!unshare(CLONE_NEWPID | OWN_NAMESPACES), "create namespaces");
    MUST(!pipe(copied));
    pid_t engine = fork_below();
    if (engine) {
        copy_template(engine);
        MUST(write(copied[1], "", 1) == 1);
        wait_outside(engine);
    }
    MUST(read(copied[0], &done, 1) == 1 && !close(copied[0]) && !close(copied[1]));
}

static void become_first_process(void) {
    sigset_t signals = awaited_signals();
    signal(SIGCHLD, SIG_DFL);
    sigprocmask(SIG_SETMASK, &signals, NULL);
    pid_t child = fork_below();
    if (child) wait_outside(child);
    if (options.template) descend_with_copy();
    MUST(getpid() == 1 && setsid() == 1);
    sigaction(SIGTERM, &(struct sigaction){.sa_handler = request_stop}, NULL);
    sigprocmask(SIG_UNBLOCK, &signals, NULL);
}

static void make_directories(const char *path, bool including_last) {
    char partial[PATH_BYTES];
    MUST(snprintf(partial, sizeof partial, "%s%s", path, including_last ? "/" : "") < PATH_BYTES);
    for (char *slash = strchr(partial + 1, '/'); slash; slash = strchr(slash + 1, '/')) {
        *slash = 0;
        MUST(!mkdir(partial, 0755) || errno == EEXIST);
        *slash = '/';
    }
}

/* Return a detached, read-only copy of the mounts at a path. */
static int detach(const char *path) {
    struct mount_attr attributes = {.attr_set = MOUNT_ATTR_RDONLY};
    int tree = syscall(SYS_open_tree, AT_FDCWD, path, OPEN_TREE_CLONE | RECURSIVE);
    if (tree < 0 && (errno == ENOENT || errno == EACCES)) fail("cannot share %s: %s", path, strerror(errno));
    require(tree >= 0 &&
                !syscall(SYS_mount_setattr, tree, "", AT_EMPTY_PATH | RECURSIVE, &attributes, sizeof attributes),
            "make a read-only mount");
    return tree;
}

/* Attach mounts below the current directory. */
static void attach(int tree, const char *path) {
    struct stat status;
    MUST(!fstat(tree, &status));
    make_directories(path + 1, S_ISDIR(status.st_mode));
    if (!S_ISDIR(status.st_mode)) mknod(path + 1, S_IFREG | 0644, 0);
    require(!syscall(SYS_move_mount, tree, "", AT_FDCWD, path + 1, MOVE_MOUNT_F_EMPTY_PATH), "attach a mount");
    close(tree);
}

/* A directory that the kernel cannot overlay stays read-only. One that has just been removed is omitted. */
static void attach_layer(int lower, const char *path, size_t number) {
    if (lower < 0) return;
    make_directories(path + 1, true);
    if (!mount_layer(lower, path + 1, number)) {
        char own[64];
        report("read_only %d %.*s", errno, (int)strcspn(path, "\n"), path);
        snprintf(own, sizeof own, "/proc/self/fd/%d", lower);
        attach(detach(own), path);
    }
    close(lower);
}

static void populate_root(void) {
    static const char *const directories[] = {
        "proc", "run", "tmp", "dev/shm", "sys/devices/system/cpu", "seatrial/home", &WORK_DIRECTORY[1]};
    static const char *const devices[] = {"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"};
    for (size_t i = 0; i < LENGTH(directories); i++) make_directories(directories[i], true);
    for (size_t i = 0; i < LENGTH(devices); i++) attach(detach(devices[i]), devices[i]);
    MUST(!chmod("tmp", 01777) && !symlink("/proc/self/fd", "dev/fd") && !symlink("fd/0", "dev/stdin"));
    MUST(!symlink("fd/1", "dev/stdout") && !symlink("fd/2", "dev/stderr"));
    char cpus[16];
    snprintf(cpus, sizeof cpus, "0-%d\n", cpu_count() - 1);
    MUST(write_file("sys/devices/system/cpu/online", cpus) && write_file("sys/devices/system/cpu/possible", cpus));
    if (is_command()) make_directories(&CHANGES_DIRECTORY[1], true);
    require(!syscall(SYS_mount, "proc", "proc", "proc", MS_NOSUID | MS_NODEV | MS_NOEXEC, NULL), "mount /proc");
}

static void build_root(void) {
    require(!syscall(SYS_mount, NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL), "make mounts private");
    int *trees = resize(NULL, options.share_count, sizeof *trees);
    for (size_t i = 0; i < options.share_count; i++)
        trees[i] = options.is_layer[i] ? open(options.sources[i], O_PATH | O_DIRECTORY) : detach(options.sources[i]);
    require(!syscall(SYS_mount, "tmpfs", NEW_ROOT, "tmpfs", 0, "mode=755") && !chdir(NEW_ROOT), "mount a tmpfs");
    populate_root();
    for (size_t i = 0; i < options.share_count; i++) {
        if (options.is_layer[i]) attach_layer(trees[i], options.shares[i], i);
        else attach(trees[i], options.shares[i]);
    }
    free(trees);
    /* From the namespace of a copy, /proc shows the template's files by their paths from the topmost mount. */
    if (options.parking && is_command()) MUST(!syscall(SYS_mount, ".", "/", NULL, MS_MOVE, NULL));
    MUST(!chroot(".") && !chdir(WORK_DIRECTORY));
    struct stat status;
    MUST(!stat("/proc", &status));
    proc_device = status.st_dev;
    MUST(write_file(OUTPUT_FILE, "") && !stat(OUTPUT_FILE, &status));
    if (options.selection) MUST(write_file(SELECTION_FILE, options.selection));
    private_device = status.st_dev;
    output_inode = status.st_ino;
}

/* No packet uses the device. It has a second address because getaddrinfo ignores 127.0.0.1 for AI_ADDRCONFIG. */
static void configure_loopback(void) {
    struct ifreq up = {.ifr_name = "lo", .ifr_flags = IFF_UP}, alias = {.ifr_name = "lo:1"};
    struct sockaddr_in second = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK + 1)}};
    memcpy(&alias.ifr_addr, &second, sizeof second);
    int fd = socket(AF_INET, SOCK_DGRAM, 0);
    require(!ioctl(fd, SIOCSIFFLAGS, &up) && !ioctl(fd, SIOCSIFADDR, &alias), "configure the loopback device");
    close(fd);
    MUST(!sethostname("localhost", strlen("localhost")));
}

static int create_library(const char *path, const char *start, const char *end) {
    int fd = open(path, O_RDWR | O_CREAT, 0700);
    MUST(write(fd, start, end - start) == end - start);
    return fd;
}

static void create_shared_page(void) {
    int fd = create_library(VDSO_FILE, vdso_start, vdso_end);
    MUST(vdso_end - vdso_start <= (ssize_t)VDSO_SIZE && !ftruncate(fd, VDSO_SIZE + SHARED_SIZE));
    void *page = mmap(NULL, SHARED_SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, fd, VDSO_SIZE);
    MUST(page != MAP_FAILED);
    shared = page;
    close(fd);
}

static int open_directory(const char *path) {
    int fd = path ? open(path, O_DIRECTORY) : -1;
    if (path && fd < 0) fail("cannot open %s: %s", path, strerror(errno));
    return fd;
}

void enter_sandbox(void) {
    pid_t caller = getppid();
    int import_directory = open_directory(options.import);
    export_directory = open_directory(options.export);
    umask(022);
    if (options.template) join_template();
    else if (is_command()) enter_namespaces_as_user(CLONE_NEWUSER | CLONE_NEWPID | OWN_NAMESPACES);
    else enter_namespaces();
    MUST(!prctl(PR_SET_PDEATHSIG, SIGKILL) && getppid() == caller);
    become_first_process();
    build_root();
    configure_loopback();
    create_shared_page();
    close(create_library(PRELOAD_FILE, preload_start, preload_end));
    if (is_command()) close(create_library(JVM_AGENT_FILE, jvm_start, jvm_end));
    close(create_library(SUBREAPER_FILE, subreaper_start, subreaper_end));
    int work = open_directory(is_command() ? CHANGES_DIRECTORY : WORK_DIRECTORY);
    if (options.import && !copy_tree(import_directory, work))
        fail("cannot copy %s: %s", options.import, strerror(errno));
    work_directory = work;
    struct rlimit files;
    MUST(!getrlimit(RLIMIT_NOFILE, &files));
    files.rlim_cur = files.rlim_max; /* The engine holds two descriptors for each connection. */
    MUST(!setrlimit(RLIMIT_NOFILE, &files));
}

bool export_files(void) {
    return work_directory < 0 || export_directory < 0 || copy_tree(work_directory, export_directory);
}
