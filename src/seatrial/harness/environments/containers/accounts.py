"""Looks up the users of an image, and finds the one to which its entrypoint switches."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from seatrial.harness.environments.containers.images import Image
from seatrial.harness.environments.containers.layers import BadImage

# A command with which entrypoints drop their privileges, and the user that it names unless that is a variable.
SWITCH: Final = re.compile(
    r"^(?!\s*#).*?(?:\b(?:gosu|su-exec|runuser\s+-u|chpst\s+-u)\s+|--(?:reuid|userspec)[=\s]+)[\"']?([\w.:-]*)",
    re.MULTILINE,
)


class Account(NamedTuple):
    """The identity of a process in a container."""

    uid: int
    gid: int
    home: str = "/"
    groups: tuple[int, ...] = ()


def account_of(image: Image, text: str) -> Account:
    """Resolve "USER" or "USER:GROUP" as Docker does. Raises BadImage."""
    user, _, group = text.partition(":")
    account = _find_user(image, user or "0") or Account(_number("user", user or "0"), 0)
    if not group:
        return account
    return account._replace(gid=group_id(image, group), groups=())


def group_id(image: Image, group: str) -> int:
    """Resolve the name or number of a group. Raises BadImage."""
    numbers = {name: number for name, _, number, _ in _records(image, "group", 4)}
    return _number("group", numbers.get(group, group))


def volume_owner(image: Image, volumes: Iterable[str]) -> Account | None:
    """Return the owner of the first of these directories that does not belong to root."""
    for volume in volumes:
        uid, gid = image.owners.get(image.resolve(volume), (0, 0))
        if uid:
            return account_of(image, f"{uid}:{gid}")
    return None


def switched_to(image: Image, script: str, default: Account | None) -> Account | None:
    """Return the user to which a shell script switches, if any. `default` stands for one that it computes."""
    names = SWITCH.findall(script)
    for name in filter(None, reversed(names)):
        try:
            return account_of(image, name)
        except BadImage:  # The script creates the user, or the text was not a command.
            continue
    return default if names else None


def _find_user(image: Image, user: str) -> Account | None:
    for name, _, uid, gid, _, home in _records(image, "passwd", 6):
        if user not in (name, uid):
            continue
        groups = [number for _, _, number, members in _records(image, "group", 4) if name in members.split(",")]
        numbers = tuple(_number("group", number) for number in groups)
        return Account(_number("user", uid), _number("group", gid), home or "/", numbers)
    return None


def _number(kind: str, text: str) -> int:
    if text == "root":
        return 0
    if not text.isdecimal() or int(text) >= 1 << 31:
        raise BadImage(f"the image has no {kind} {text}")
    return int(text)


def _records(image: Image, database: str, fields: int) -> list[list[str]]:
    """Return the first fields of each line in /etc/passwd or /etc/group."""
    file = image.file(f"/etc/{database}")
    lines = file.read_text(errors="replace").splitlines() if file.is_file() else ()
    return [(line + ":" * fields).split(":")[:fields] for line in lines]
