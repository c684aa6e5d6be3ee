"""The exits that an injected error can explain."""

import pytest

from seatrial.harness.cluster.errors import NodeExited

GO_STACK = "\n\ngoroutine 1 [running]:\nmain.save()\n\t/src/main.go:9 +0x1d"
NIL_POINTER = "panic: runtime error: invalid memory address\n[signal SIGSEGV: segmentation violation code=0x1]"


@pytest.mark.parametrize(
    ("status", "log", "is_segfault", "may_follow_io_error"),
    [
        (3, "", False, True),
        (2, f"panic: write wal: no space left on device{GO_STACK}", False, True),
        (2, f"panic: the index is behind{GO_STACK}", False, False),
        (-6, "", False, False),
        (-11, "No space left on device", True, False),
        (135, "", True, False),
        (2, NIL_POINTER + GO_STACK, True, False),
        (-6, "#  SIGSEGV (0xb) at pc=0x1, pid=2", True, False),
    ],
)
def test_a_late_panic_must_name_the_error_and_a_segfault_has_no_excuse(status, log, is_segfault, may_follow_io_error):
    exited = NodeExited("node 1", status, log)
    assert (exited.is_segfault, exited.may_follow_io_error) == (is_segfault, may_follow_io_error)
