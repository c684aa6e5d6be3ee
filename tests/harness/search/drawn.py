"""The options of a search, and the episodes of the trials that it draws."""

from seatrial.harness.faults.episodes import episodes_of
from seatrial.harness.faults.plan import FaultPlan

ETCD = {"system": "etcd", "environment": "exact", "seed": 0}


def episodes_in(trials):
    return [episode for trial in trials for episode in episodes_of(FaultPlan.from_data(trial.plan))]
