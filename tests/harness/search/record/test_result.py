"""search.json holds the whole result."""

import json

import msgspec
from tests.harness.search.made_up import failure, finished, searched

from seatrial.harness.search.record.result import SearchResult


def test_a_result_survives_its_file(tmp_path):
    run = finished(failure("kill"), failure("kill", name="lost"), doubt="stuck", directory=tmp_path / "run")
    result = searched(run).result()
    assert msgspec.convert(json.loads(json.dumps(result.to_data())), SearchResult) == result
