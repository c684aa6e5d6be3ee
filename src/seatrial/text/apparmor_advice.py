"""Says how to allow Seatrial, and no other program, the user namespaces that Ubuntu's AppArmor restricts."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

REMEDY: Final = (
    "AppArmor restricts user namespaces; to allow them to Seatrial alone, run "
    "`seatrial doctor --apparmor | sudo tee /etc/apparmor.d/seatrial` and "
    "`sudo apparmor_parser -r /etc/apparmor.d/seatrial`"
)
PROFILE: Final = """\
# Lets Seatrial, and the programs that it starts, create user namespaces. It restricts nothing.
abi <abi/4.0>,
include <tunables/global>

profile seatrial "{program}" flags=(unconfined) {{
  userns,
}}"""


def is_restricted(settings: Path = Path("/proc/sys")) -> bool:
    """Return whether AppArmor restricts user namespaces, as on Ubuntu 24.04 and later."""
    with suppress(OSError):
        return (settings / "kernel/apparmor_restrict_unprivileged_userns").read_text().strip() == "1"
    return False


def profile_for(program: Path) -> str:
    """Return the profile of a program. AppArmor compares the path that remains when all links are followed."""
    return PROFILE.format(program=re.sub(r'[\\"*?\[\]{}^]', r"\\\g<0>", str(program.resolve())))
