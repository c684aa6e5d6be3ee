"""Become a process of a container: `enter.py SPEC_FILE [COMMAND...]`.

Without COMMAND, create the container that the file describes and execute its own command. With COMMAND, join the
running container. The caller's user and group are the only ones that are mapped into it.

This script runs at every start of a node (`python -I -S`). It imports nothing once the root directory has changed.
"""

# pathlib imports modules on demand.
# ruff: noqa: PTH101, PTH102, PTH103, PTH108, PTH110, PTH112, PTH114, PTH116, PTH120, PTH123, PTH211

import _socket
import ctypes
import fcntl
import json
import os
import signal
import sys
import warnings  # noqa: F401  # `os.execvpe` imports it.
from typing import Any

NEW_MOUNTS, NEW_NAMES, NEW_IPC, NEW_USER = 0x20000, 0x4000000, 0x8000000, 0x10000000
READ_ONLY, REMOUNT, BIND, RECURSIVE, PRIVATE, DETACH = 0x1, 0x20, 0x1000, 0x4000, 0x40000, 2
LOCKED_FLAGS = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC  # They have the same values for `mount`.
GET_USER_NAMESPACE = 0xB701
NOT_STARTED = 125  # The exit status if the command was not executed, as with `docker run`.
ASSERTIONS = "ANTITHESIS_SDK_LOCAL_OUTPUT"
HOST = "/.seatrial-host"
DEVICES = ("null", "zero", "full", "random", "urandom", "tty")
LINKS = {"fd": "/proc/self/fd", "stdin": "fd/0", "stdout": "fd/1", "stderr": "fd/2"}
libc = ctypes.CDLL(None, use_errno=True)


def fail(message: str) -> None:
    print(message, file=sys.stderr, flush=True)
    os._exit(NOT_STARTED)


def checked(result: int, what: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), what)


def mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    names = map(os.fsencode, (source, target, kind))
    checked(libc.mount(*names, ctypes.c_ulong(flags), options.encode()), f"mount {kind or source} at {target}")


def bind(source: str, target: str, *, read_only: bool = False) -> None:
    """Mount a path of the host. The container's root is already in place, so no link in `target` leads out of it."""
    is_directory = os.path.isdir(HOST + source)
    os.makedirs(target if is_directory else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        os.close(os.open(target, os.O_CREAT | os.O_WRONLY, 0o644))
    mount(HOST + source, target, flags=BIND | RECURSIVE)
    if read_only:
        mount("none", target, flags=BIND | REMOUNT | READ_ONLY | os.statvfs(target).f_flag & LOCKED_FLAGS)


def create(spec: dict[str, Any]) -> None:
    user, group = os.getuid(), os.getgid()
    checked(libc.unshare(NEW_USER | NEW_MOUNTS | NEW_NAMES | NEW_IPC), "unshare")
    maps = {"setgroups": "deny", "uid_map": f"{spec['user']} {user} 1", "gid_map": f"{spec['group']} {group} 1"}
    for name, text in maps.items():
        with open(f"/proc/self/{name}", "w") as file:
            file.write(text)
    _socket.sethostname(spec["hostname"])
    mount("none", "/", flags=RECURSIVE | PRIVATE)
    os.chdir(spec["state"])
    # The options cannot contain every character that a path can, so they name the image by a descriptor.
    layers = f"lowerdir=/proc/self/fd/{os.open(spec['image'], os.O_PATH)},upperdir=changes,workdir=work,userxattr"
    mount("overlay", "root", "overlay", options=layers)
    os.chmod("work/work", 0o700)  # Otherwise only root could remove the run directory.
    running = os.open("running.new", os.O_CREAT | os.O_WRONLY | os.O_TRUNC, 0o644)
    os.write(running, b"%d %d" % (os.getpid(), os.stat("/proc/self/ns/user").st_ino))
    state = os.open(".", os.O_PATH)
    if os.path.islink("root" + HOST):
        os.unlink("root" + HOST)
    os.makedirs("root" + HOST, exist_ok=True)
    checked(libc.pivot_root(b"root", os.fsencode("root" + HOST)), "pivot_root")
    os.chdir("/")
    os.makedirs("/dev", exist_ok=True)
    mount("tmpfs", "/dev", "tmpfs", options="mode=755")
    os.mkdir("/dev/shm")
    for name, target in LINKS.items():
        os.symlink(target, f"/dev/{name}")
    for path in ("/proc", "/sys", *(f"/dev/{name}" for name in DEVICES)):
        if os.path.exists(HOST + path):
            bind(path, path)
    for target, source, read_only in spec["mounts"]:
        bind(source, target, read_only=read_only)
    os.makedirs(spec["directory"], exist_ok=True)
    os.rename("running.new", "running", src_dir_fd=state, dst_dir_fd=state)
    checked(libc.umount2(HOST.encode(), DETACH), "umount")


def join(spec: dict[str, Any]) -> None:
    with open(f"{spec['state']}/running") as file:
        pid, identity = file.read().split()
    network, *others = (os.open(f"/proc/{pid}/ns/{name}", os.O_RDONLY) for name in ("net", "user", "mnt", "uts", "ipc"))
    if os.fstat(others[0]).st_ino != int(identity):  # Another process has the pid by now.
        raise ProcessLookupError("it is not running")
    owner = fcntl.ioctl(network, GET_USER_NAMESPACE)
    for descriptor in (owner, network):
        if os.fstat(descriptor).st_ino not in (os.stat(f"/proc/self/ns/{name}").st_ino for name in ("user", "net")):
            checked(libc.setns(descriptor, 0), "setns")
    for descriptor in others:
        checked(libc.setns(descriptor, 0), "setns")
    os.close(owner)
    # Older SDKs would truncate the file of the container's first process.
    spec["environment"][ASSERTIONS] = os.environ.get(ASSERTIONS, os.devnull)


def main(file: str, *command: str) -> None:
    with open(file, encoding="utf-8") as opened:
        spec = json.load(opened)
    try:
        (join if command else create)(spec)
        os.chdir(spec["directory"])
    except OSError as error:
        fail(f"cannot {'join' if command else 'create'} the container: {error}")
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, which the program would inherit.
        signal.signal(number, signal.SIG_DFL)
    argv = command or spec["argv"]
    try:
        os.execvpe(argv[0], argv, spec["environment"])
    except OSError as error:
        fail(f"cannot start {argv[0]} in the container: {error.strerror}")


if __name__ == "__main__":
    main(*sys.argv[1:])
