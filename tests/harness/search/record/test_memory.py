"""`--resume` continues with the next seeds, and keeps what an earlier release has stored."""

import json

import pytest

from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.record.campaign import Campaign
from seatrial.harness.search.record.memory import load_memory
from seatrial.harness.search.schedule import next_trial
from seatrial.harness.trial.settings.model import BadTrial


@pytest.mark.slow
def test_a_resumed_search_has_new_seeds_and_keeps_the_stored_fields(tmp_path):
    file = tmp_path / "learned.json"
    stored = {"format": 1, "system": "etcd", "drawn": 12, "varied": 2, "builds": {"etcd": "a"}, "hits": {"log up": 3}}
    stored["rounds"] = [{"plan": [{"kind": "kill"}], "rare": ["log up"]}]
    file.write_text(json.dumps(stored))
    space = Space.of({"system": "etcd", "environment": "exact", "seed": 100, "faults": ("kill",)})
    memory = load_memory(file, "etcd")
    trials = [next_trial(space, Campaign(kinds=space.kinds), memory) for _ in range(2)]
    assert trials == [space.trial(112), space.trial(113)]
    memory.save(file)
    assert json.loads(file.read_text()) == stored | {"drawn": 14}


@pytest.mark.parametrize(
    ("text", "message"),
    [("[", "learned.json"), ('{"system": "nats"}', "search of nats"), ('{"format": 2, "system": "etcd"}', "upgrade")],
)
def test_a_bad_file_is_rejected_and_left_alone(text, message, tmp_path):
    file = tmp_path / "learned.json"
    file.write_text(text)
    with pytest.raises(BadTrial, match=message):
        load_memory(file, "etcd")
    assert file.read_text() == text


def test_a_file_that_cannot_be_created_is_rejected(tmp_path):
    with pytest.raises(BadTrial, match="missing"):
        load_memory(tmp_path / "missing/learned.json", "etcd")
