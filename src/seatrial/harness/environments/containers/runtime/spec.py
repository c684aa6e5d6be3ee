"""The description of a container that the harness passes to the runtime, as JSON."""

from typing import Final, NamedTuple

NOT_STARTED: Final = 125  # The exit status if the command was not executed, as with `docker run`.
RUNNING: Final = "running"  # A file in `Spec.state` with the first process's pid and its PID namespace.


class Spec(NamedTuple):
    """Everything that is needed to create a container."""

    image: str  # The directory of the image's files.
    state: str  # The directory of the overlay.
    is_new: bool  # Whether the changes of an earlier container are discarded.
    network: list[str]  # The files of the network namespace, and of the user namespace that owns it.
    hostname: str
    argv: list[str]
    directory: str
    environment_file: str  # The variables as JSON. They may be secret, so they are not in the run directory.
    homes: dict[str, str]  # The default of HOME for each user ID that the command may start with.
    mounts: list[tuple[str, str, bool]]  # (target, source, whether it is read-only); without a source, a tmpfs
    user: tuple[int, int]  # The user and group with which the command starts.
    groups: list[int]
    service_user: tuple[int, int]  # The user and group that are the caller's own on the host.
    owners: dict[str, tuple[int, int]]  # The paths that must be given to other users.
    limits: dict[str, tuple[int, int]]
    sysctls: dict[str, str]
    has_init: bool  # Whether the command runs under an init process instead of being process 1.
    has_input: bool  # Whether reading stdin blocks, which keeps a shell running.
    is_read_only: bool
