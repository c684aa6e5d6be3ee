"""A node that opens a file of the user's for writing sees in its private copy what it would see in the file."""

import errno
import fcntl
import itertools
import os
import shutil

import pytest

from seatrial.harness.environments.local.linux.seccomp_calls import Change, Intent
from seatrial.harness.environments.local.linux.seccomp_confinement import COPY_BYTES_MAX, Confinement, Seen
from seatrial.harness.environments.local.linux.seccomp_exec import WRITING_FLAGS

ACCESS_MODES = (os.O_RDONLY, os.O_WRONLY, os.O_RDWR)
OPTIONS = (os.O_APPEND, os.O_TRUNC, os.O_CREAT, os.O_EXCL, os.O_DIRECTORY, os.O_PATH)
APPEND = os.O_WRONLY | os.O_APPEND


def intercepted(options):
    """Return each combination of an access mode with these options that the supervisor receives."""
    choices = itertools.product(ACCESS_MODES, *((0, option) for option in options))
    return [flags for flags in map(sum, choices) if flags & WRITING_FLAGS]


def confinement_in(directory):
    return Confinement(f"{directory}/run", f"{directory}/run/data", f"{directory}/home", only_home=False)


def opener(confinement):
    def confined_open(path, flags):
        ruling = confinement.rule([Change(Intent.OPEN, str(path), str(path), flags)])
        if ruling.error:
            raise OSError(ruling.error, "refused")
        return os.open(path, flags) if ruling.copy is None else ruling.copy

    return confined_open


def use(open_file, path, flags):
    """Open, read and write a file. Return its size and content, or the error."""
    try:
        descriptor = open_file(path, flags)
    except OSError as error:
        return errno.errorcode[error.errno]
    try:
        if flags & os.O_PATH:
            return "opened"
        access = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE
        seen = os.fstat(descriptor).st_size, None if access == os.O_WRONLY else os.pread(descriptor, 20, 0)
        if access != os.O_RDONLY:
            os.write(descriptor, b"+")
        return seen
    finally:
        os.close(descriptor)


@pytest.mark.slow
@pytest.mark.parametrize("content", [None, b"", b"old"])
def test_every_combination_of_flags_behaves_as_in_linux(tmp_path, content):
    later = (APPEND, os.O_RDONLY | os.O_CREAT, os.O_RDWR, os.O_WRONLY | os.O_CREAT | os.O_EXCL, os.O_RDWR | os.O_TRUNC)
    sequences = [(first, *later) for first in intercepted(OPTIONS)]
    sequences += [(APPEND | os.O_CREAT, second, os.O_RDWR) for second in intercepted(OPTIONS[:-1])]
    confined_open = opener(confinement_in(tmp_path))
    for number, sequence in enumerate(sequences):
        plain, protected = tmp_path / f"plain-{number}", tmp_path / f"protected-{number}"
        for path in (plain, protected) if content is not None else ():
            path.write_bytes(content)
        expected = [use(os.open, plain, flags) for flags in sequence]
        assert [use(confined_open, protected, flags) for flags in sequence] == expected, list(map(oct, sequence))
        assert (protected.read_bytes() if protected.exists() else None) == content


def test_a_file_that_is_too_large_to_copy_can_be_appended_to_but_is_never_read_as_zeros(tmp_path):
    (log := tmp_path / "log").write_bytes(b"old")
    os.truncate(log, COPY_BYTES_MAX + 1)
    confined_open = opener(confinement := confinement_in(tmp_path))
    assert use(confined_open, log, APPEND) == (COPY_BYTES_MAX + 1, None)
    assert use(confined_open, log, os.O_RDWR) == "EROFS"
    assert [one.kind for one in confinement.observed] == [Seen.APPENDED, Seen.CHANGED]
    assert use(confined_open, log, os.O_WRONLY | os.O_TRUNC) == (0, None)
    assert use(confined_open, log, os.O_RDWR) == (1, b"+")


def test_the_clean_up_does_not_follow_a_link_that_has_replaced_a_scratch_directory(tmp_path):
    (mine := tmp_path / "mine").mkdir()
    (mine / "file").write_text("mine")
    confinement = Confinement(f"{tmp_path}/run", f"{tmp_path}/run/data", "/", only_home=False, scratch=[str(tmp_path)])
    for path in (tmp_path / "new", tmp_path / "new/file"):
        assert not confinement.rule([Change(Intent.CREATE, str(path), str(path))]).error
        path.mkdir()
    shutil.rmtree(tmp_path / "new")
    (tmp_path / "new").symlink_to(mine)
    confinement.release()
    assert sorted(tmp_path.rglob("*")) == [mine, mine / "file"]
