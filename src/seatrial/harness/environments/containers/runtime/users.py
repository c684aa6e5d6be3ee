"""Maps a container's users to those of the host, or emulates them if the caller has no subordinate IDs.

Invariant: the user as which the service runs is the caller on the host, so that faults reach its processes and files.
"""

import ctypes
import os
import struct
from typing import Final, NamedTuple

from seatrial.harness.environments.containers.runtime.spec import Spec
from seatrial.harness.environments.containers.runtime.syscalls import SET_DUMPABLE, SET_SECCOMP, call

IDS: Final = 1 << 16
ROOTS_FIRST_ID: Final = 0x5EA70000  # Root may use any IDs. These lie above those that `useradd` delegates.
# For each machine: its seccomp architecture, and the calls of the families chown, setuid, setgid and setgroups.
EMULATED: Final = {
    "x86_64": (0xC000003E, (92, 93, 94, 260, 105, 106, 113, 114, 116, 117, 119)),
    "aarch64": (0xC00000B7, (54, 55, 143, 144, 145, 146, 147, 149, 159)),
}
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _SUCCEED, _FILTER_MODE = 0x7FFF0000, 0x50000, 2


class IdMap(NamedTuple):
    """The map of user IDs or of group IDs. `service` is `caller` on the host, and any other ID is added to `first`."""

    service: int
    caller: int
    first: int | None

    def on_host(self, number: int) -> int:
        if self.first is None or number == self.service or not 0 <= number < IDS:
            return self.caller
        return self.first + number

    def text(self) -> str:
        """Return the map in the format of /proc/PID/uid_map."""
        ranges = [(self.service, self.caller, 1)]
        if self.first is not None:
            above = self.service + 1
            ranges += [(0, self.first, min(self.service, IDS)), (above, self.first + above, IDS - above)]
        return "".join(f"{inside} {outside} {count}\n" for inside, outside, count in ranges if count > 0)


def first_subordinate(kind: str) -> int | None:
    """Return the first of this user namespace's spare IDs, if it has any. `kind` is "uid" or "gid"."""
    with open(f"/proc/self/{kind}_map", "rb") as file:
        ranges = [map(int, line.split()) for line in file]
    for first, _, count in ranges:
        if first <= ROOTS_FIRST_ID <= first + count - IDS:
            return ROOTS_FIRST_ID
        if first and count >= IDS:
            return first
    return None


class Users:
    """The users of one container. Create it in the user namespace that owns the container's network."""

    def __init__(self, spec: Spec) -> None:
        self._spec = spec
        first_user, first_group = first_subordinate("uid"), first_subordinate("gid")
        self._is_emulated = first_user is None or first_group is None
        self._users = IdMap(spec.service_user[0], os.getuid(), None if self._is_emulated else first_user)
        self._groups = IdMap(spec.service_user[1], os.getgid(), None if self._is_emulated else first_group)

    def write_maps(self, pid: int) -> None:
        """Define the users of a process that has just created its user namespace."""
        for kind, ids in (("uid", self._users), ("gid", self._groups)):
            with open(f"/proc/{pid}/{kind}_map", "wb") as file:
                file.write(ids.text().encode())

    def restore_owners(self) -> None:
        """Give the image's files to their owners. Call it in the container's root directory."""
        if self._is_emulated:
            return
        for path, (user, group) in self._spec.owners.items():
            if os.path.lexists(path):
                os.lchown(path, self._users.on_host(user), self._groups.on_host(group))

    def adopt(self, volume: str) -> None:
        """Take over the files that another container, with another map, has given to this one's service user."""
        if self._users.first is None:
            return
        for _, _, names, directory in os.fwalk(volume):
            for name in (".", *names):
                try:
                    if os.lstat(name, dir_fd=directory).st_uid == self._users.first + self._users.service:
                        os.chown(name, self._users.caller, self._groups.caller, dir_fd=directory, follow_symlinks=False)
                except FileNotFoundError:  # The other container is running.
                    continue

    def become(self) -> None:
        """Switch to the container's user. Call it in the container's user namespace."""
        if self._is_emulated:
            _emulate()
            return
        user, group = self._spec.user
        os.setgroups([number for number in self._spec.groups if number < IDS])
        os.setresgid(group, group, group)
        os.setresuid(user, user, user)
        call("prctl", SET_DUMPABLE, 1, 0, 0, 0)


def _emulate() -> None:
    """Make the calls that change owners and users succeed without any effect."""
    if os.uname().machine not in EMULATED:
        return
    architecture, numbers = EMULATED[os.uname().machine]
    program = [
        (_LOAD, 0, 0, 4),
        (_JUMP_IF_EQUAL, 0, len(numbers) + 1, architecture),
        (_LOAD, 0, 0, 0),
        *((_JUMP_IF_EQUAL, len(numbers) - place, 0, number) for place, number in enumerate(numbers)),
        (_RETURN, 0, 0, _ALLOW),
        (_RETURN, 0, 0, _SUCCEED),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *step) for step in program))
    call("prctl", SET_SECCOMP, _FILTER_MODE, struct.pack("HP", len(program), ctypes.addressof(code)), what="seccomp")
