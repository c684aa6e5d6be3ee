"""The bound on the output that is kept of a command."""

import pytest

from seatrial.engine.output import KEPT_BYTES, OMISSION, OutputFile, kept_position


@pytest.mark.parametrize("omitted", [0, 100_001])
def test_only_the_middle_of_a_long_output_is_omitted(tmp_path, omitted):
    start, end = b"a" * KEPT_BYTES, b"y" * (KEPT_BYTES - 1) + b"z"
    with (tmp_path / "output").open("a+b", buffering=0) as file:
        file.write(start + b"m" * omitted + end)
        output = OutputFile(file)
        output.free_middle()
        kept = output.read()
    assert kept == start + OMISSION * bool(omitted) + end
    assert kept[kept_position(2 * KEPT_BYTES + omitted - 1, omitted) :] == b"z"
