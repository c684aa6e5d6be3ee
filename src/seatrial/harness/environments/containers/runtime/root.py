"""Builds a container's file system, and makes it the root directory.

Invariant: no path of the image is resolved until the host's files are detached, and /proc is attached last. So no link
leads out of the container. The mounts belong to an outer user namespace, so the container cannot change them.
"""

import os
import stat

from seatrial.harness.environments.containers.runtime.spec import Spec
from seatrial.harness.environments.containers.runtime.syscalls import attach, call, detached_copy, make_read_only, mount
from seatrial.harness.environments.containers.runtime.users import Users

ALL_PRIVATE, DETACH = 0x44000, 2
RESTRICTED = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC  # They have the same values for `mount`.
DEVICES = ("null", "zero", "full", "random", "urandom", "tty")
LINKS = {"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2", "ptmx": "pts/ptmx"}
HOST_SETTINGS = ("acpi", "bus", "fs", "irq", "scsi", "sys", "sysrq-trigger")  # in /proc
COMPLETE = "complete"  # A file that marks the overlay as having its owners.


def enter_root(spec: Spec, users: Users) -> None:
    """Change to the container's root and working directory. Call it in new mount and PID namespaces."""
    mount("none", "/", flags=ALL_PRIVATE)
    os.chdir(spec.state)
    state = os.open(".", os.O_PATH)
    _mount_overlay(spec)
    is_first_start = not os.path.exists(COMPLETE)
    for _, source, read_only in spec.mounts:
        if is_first_start and not read_only and os.path.isdir(source):
            users.adopt(source)
    processes = _processes()
    trees = {"/dev": _devices(), "/sys": _system()}
    for target, source, read_only in spec.mounts:
        trees[target] = detached_copy(source, read_only=read_only) if source else _memory()
    os.chdir("root")
    call("pivot_root", ".", ".")
    call("umount2", ".", DETACH)
    os.chdir("/")
    for target, tree in trees.items():
        _attach(tree, target)
    if is_first_start:
        users.restore_owners()
        os.close(os.open(COMPLETE, os.O_CREAT | os.O_WRONLY, 0o644, dir_fd=state))
    os.close(state)
    os.makedirs(os.path.realpath(spec.directory), exist_ok=True)
    os.chdir(spec.directory)
    _attach(processes, "/proc")
    if spec.is_read_only:
        make_read_only("/")


def _mount_overlay(spec: Spec) -> None:
    if spec.is_new and os.path.exists(COMPLETE):
        import shutil  # It is slow to import, and rarely needed.

        shutil.rmtree("changes")
        os.unlink(COMPLETE)
    for name in ("changes", "work", "root", "staging"):
        os.makedirs(name, exist_ok=True)
    # The options cannot contain every character that a path can, so they name the image by a descriptor.
    image = os.open(spec.image, os.O_PATH)
    mount("overlay", "root", f"lowerdir=/proc/self/fd/{image},upperdir=changes,workdir=work,userxattr")
    os.close(image)
    os.chmod("work/work", 0o700)  # Otherwise only root could remove the run directory.


def _attach(tree: int, target: str) -> None:
    target = os.path.realpath(target)
    is_directory = stat.S_ISDIR(os.fstat(tree).st_mode)
    os.makedirs(target if is_directory else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        os.close(os.open(target, os.O_CREAT | os.O_WRONLY, 0o644))
    attach(tree, target)


def _memory() -> int:
    mount("tmpfs", "staging", "mode=1777")
    return detached_copy("staging")


def _system() -> int:
    mount("sysfs", "staging", flags=RESTRICTED | os.ST_RDONLY)
    return detached_copy("staging")


def _processes() -> int:
    mount("proc", "staging", flags=RESTRICTED)
    for name in HOST_SETTINGS:
        if os.path.exists(path := f"staging/{name}"):
            attach(detached_copy(path, read_only=True), path)
    return detached_copy("staging")


def _devices() -> int:
    mount("tmpfs", "staging", "mode=755")
    for name in ("shm", "pts"):
        os.mkdir(f"staging/{name}")
    os.chmod("staging/shm", 0o1777)
    mount("devpts", "staging/pts", "newinstance,ptmxmode=666")
    for name, target in LINKS.items():
        os.symlink(target, f"staging/{name}")
    for name in DEVICES:
        if os.path.exists(f"/dev/{name}"):  # A read-only mount protects a device's mode, but still allows writes.
            _attach(detached_copy(f"/dev/{name}", read_only=True), f"staging/{name}")
    return detached_copy("staging")
