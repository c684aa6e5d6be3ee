"""Creates and enters namespaces (unshare(2), setns(2)), as root or with an unprivileged user namespace."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from seatrial.harness.environments.local.linux.host import call_libc
from seatrial.harness.environments.local.netns.netlink import Netlink
from seatrial.harness.environments.local.netns.subordinate_ids import mapped_afterwards
from seatrial.text import apparmor_advice
from seatrial.text.container_advice import ADVICE, is_in_container

_NEW_USER, _NEW_NETWORK, _NEW_MOUNTS = 0x10000000, 0x40000000, 0x20000
_ONE_WAY = 0x84000  # MS_REC | MS_SLAVE

ALLOW: Final = (
    "ask for root, or allow user namespaces: `sysctl user.max_user_namespaces=10000`, on older Debians `sysctl "
    "kernel.unprivileged_userns_clone=1`, on Ubuntu with the profile that `seatrial doctor --apparmor` prints"
)
# A kernel setting that forbids user or network namespaces -> its value then, and the value that allows them.
RESTRICTIONS: Final = {
    "kernel.unprivileged_userns_clone": ("0", "1"),
    "user.max_user_namespaces": ("0", "10000"),
    "user.max_net_namespaces": ("0", "10000"),
}


def remedy(settings: Path = Path("/proc/sys")) -> str:
    """Return the command that allows user namespaces on this host, or all candidates if the cause is not visible."""
    if apparmor_advice.is_restricted(settings):
        return apparmor_advice.REMEDY
    for name, (forbidding, allowing) in RESTRICTIONS.items():
        with suppress(OSError):
            if settings.joinpath(*name.split(".")).read_text().strip() == forbidding:
                return f"{name}={forbidding} forbids new namespaces: `sudo sysctl {name}={allowing}`"
    return ADVICE if is_in_container() else ALLOW


def own_network() -> int:
    """Enter a new network namespace, and a new user namespace if that is required.

    Returns a descriptor of the user namespace, or -1. The process must be single-threaded. Raises OSError.
    """
    try:
        new_network()
        Netlink().switch_on("lo")  # a container's root may create a network but not configure it
        return -1
    except PermissionError:
        with mapped_afterwards():
            call_libc("unshare", _NEW_USER | _NEW_NETWORK)
    return os.open("/proc/self/ns/user", os.O_RDONLY | os.O_CLOEXEC)


def new_network() -> int:
    """Enter a new network namespace and return its descriptor. Raises OSError."""
    call_libc("unshare", _NEW_NETWORK)
    return os.open("/proc/self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def own_mounts() -> None:
    """Enter a new mount namespace, whose mounts only this thread and its children see. Raises OSError."""
    call_libc("unshare", _NEW_MOUNTS)
    call_libc("mount", b"none", b"/", None, _ONE_WAY, None)


def enter(*namespaces: int) -> None:
    """Enter the namespaces with these descriptors, in this order. Raises OSError."""
    for namespace in namespaces:
        call_libc("setns", namespace, 0)


def explained(error: OSError) -> str:
    """Explain why network namespaces are unavailable and how to fix that."""
    reason = error.strerror or str(error)
    if error.errno in (errno.EPERM, errno.EACCES, errno.ENOSPC):
        return f"network namespaces are refused here ({reason}): {remedy()}"
    return f"the kernel has no network namespaces with a bridge and veth interfaces ({reason})"
