import json

import pytest


@pytest.fixture
def recording(tmp_path):
    """Return a function that writes the rows of a recording, and returns its path."""

    def write(protocol, rows):
        path = tmp_path / f"requests-{len([*tmp_path.iterdir()])}.jsonl"
        header = {"format": "seatrial-recording", "version": 1, "protocol": protocol}
        path.write_text("".join(json.dumps(row) + "\n" for row in (header, *rows)))
        return path

    return write
