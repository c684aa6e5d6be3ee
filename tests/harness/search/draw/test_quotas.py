"""A search does not fill a quota that it has set itself."""

import pytest

from seatrial.harness.search.draw.quotas import within_quotas
from seatrial.harness.search.draw.trials import Space


@pytest.mark.slow
def test_no_trial_has_a_quota_that_its_backlog_or_its_values_would_fill(tmp_path):
    (tmp_path / "store.toml").write_text("""
        name = "store"
        command = ["true", "{max_bytes}", "{snapshot_every}"]
        failover_time = "1s"
        ports = { peer = 7000, http = 8000 }
        endpoints = { http = "http://{http_address}" }
        tunables = { max_bytes = [0, "1MB"], snapshot_every = [1000, 50] }
        explore_options = { max_bytes = 250_000 }
    """)
    space = Space.of({"system": str(tmp_path / "store.toml"), "environment": "local", "seed": 0})
    trials = list(map(space.trial, range(40)))
    for trial in trials:
        backlog = sum(fault.get("until", {}).get("writes", 0) for fault in trial.plan)
        if trial.value_size:
            assert trial.tunables.get("max_bytes", "0") == "0"
        elif backlog > 1250:
            assert trial.tunables.get("max_bytes") != "250000"
    assert {trial.tunables.get("max_bytes") for trial in trials} >= {"0", "1MB", "250000"}
    assert {trial.tunables["snapshot_every"] for trial in trials if trial.value_size} == {"1000", "50"}


@pytest.mark.parametrize(
    ("name", "value", "is_kept"),
    [
        ("quota", 1_000_000, False),
        ("quota", "1 MiB", False),
        ("quota", "512k", False),
        ("quota_mb", 1, False),
        ("maxSizeKB", 512, False),
        ("quota", "1GB", True),
        ("quota_mb", 64, True),
        ("snapshot_count", 1000, True),
        ("timeout", "100ms", True),
        ("sync", True, True),
    ],
)
def test_a_value_is_omitted_if_it_may_be_a_size_that_the_writes_reach(name, value, is_kept):
    assert within_quotas({name: value}, {}, written=1_000_000) == ({name: value} if is_kept else {})


def test_only_a_small_trial_gets_the_small_limits():
    assert within_quotas({"entries": 1000}, {"entries": 5}, written=1000) == {"entries": 5}
    assert within_quotas({"entries": 1000}, {"entries": 5}, written=1_000_000) == {"entries": 1000}
