/* Makes directories of the host writable. Each is the lower layer of an overlay, whose upper layer is in memory. */
#include "sandbox/sandbox.h"

#define PROBE ".seatrial-probe"

typedef enum { ELSEWHERE, OF_HOST, OF_RUN } Device;

/* An overlay reports one device for its directories, and one for the other files of each layer. */
static Map devices;

static Device device_of(const struct stat *status) {
    return (Device)(uintptr_t)map_get(&devices, 0, status->st_dev);
}

/* Return whether the run has created a file. A directory in a layer counts as the host's. */
bool is_private(const struct stat *status) {
    return status->st_dev == private_device || device_of(status) == OF_RUN;
}

/* Return whether a directory is in a layer. */
bool is_in_layer(const struct stat *status) {
    return device_of(status) == OF_HOST;
}

static void learn_devices(const char *path) {
    struct stat status;
    int root = open(path, O_PATH);
    MUST(!fstat(root, &status));
    map_put(&devices, 0, status.st_dev, (void *)OF_HOST);
    MUST(!fstatat(root, PROBE, &status, 0) && !unlinkat(root, PROBE, 0) && !close(root));
    map_put(&devices, 0, status.st_dev, (void *)OF_RUN);
}

/* Mount the open directory `lower` at a path below the current directory. Return whether the kernel allows that. */
bool mount_layer(int lower, const char *path, size_t number) {
    char upper[64], work[64], copies[64], probe[96], settings[320];
    struct stat status;
    snprintf(upper, sizeof upper, "%s/%zu", &CHANGES_DIRECTORY[1], number);
    snprintf(work, sizeof work, "seatrial/layer-%zu", number);
    snprintf(probe, sizeof probe, "%s/" PROBE, upper);
    MUST(!fstat(lower, &status) && !mkdir(upper, 0700) && !mkdir(work, 0700) && !mknod(probe, S_IFREG | 0600, 0));
    snprintf(copies, sizeof copies, "seatrial/stand-ins-%zu", number);
    bool has_stand_ins = make_stand_ins(lower, path, copies);
    snprintf(settings, sizeof settings, "lowerdir=%s%s/proc/self/fd/%d,upperdir=%s,workdir=%s,userxattr,xino=off",
             has_stand_ins ? copies : "", has_stand_ins ? ":" : "", lower, upper, work);
    if (syscall(SYS_mount, "overlay", path, "overlay", 0, settings)) return false;
    learn_devices(path);
    if (chown(path, status.st_uid, status.st_gid)) errno = 0; /* Only root can give the directory its owner. */
    MUST(!chmod(path, status.st_mode & 07777));
    return true;
}
