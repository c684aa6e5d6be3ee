"""The next trial of a search omits what the earlier ones have ruled out."""

import pytest
from tests.harness.search.drawn import ETCD
from tests.harness.search.made_up import failure, finished, searched

from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.search.record.memory import Memory
from seatrial.harness.search.schedule import next_trial
from seatrial.harness.trial.runners.finished import Finished
from seatrial.harness.trial.settings.model import Trial


@pytest.fixture(autouse=True)
def elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def next_trials(campaign):
    space, memory = Space.of(ETCD | {"faults": ("kill", "pause")}), Memory(system="etcd")
    return [next_trial(space, campaign, memory) for _ in range(2)]


def kinds_in(trials):
    return {kind for trial in trials for fault in FaultPlan.from_data(trial.plan).faults for kind in fault.kinds}


def test_a_size_that_never_started_and_values_that_were_refused_are_not_tried_again():
    campaign = searched(finished())
    before = next_trials(campaign)
    assert any(trial.nodes == 5 for trial in before) and any(trial.value_size for trial in before)
    campaign.add(Trial(nodes=5), Finished(RunSummary.not_run("too many")), is_usual_size=False)
    campaign.add(Trial(value_size=65536), finished(doubt="HTTP 413", stop="large-values-refused"))
    assert not any(trial.nodes == 5 or trial.value_size for trial in next_trials(campaign))


def test_the_fault_of_a_frequent_finding_is_omitted():
    assert kinds_in(next_trials(searched(finished()))) == {"kill", "pause"}
    assert kinds_in(next_trials(searched(finished(failure("pause"))))) == {"kill"}
