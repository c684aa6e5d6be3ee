"""Finds out which kinds of request a system knows, before a search sends them in a trial."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec import structs

from seatrial.harness.search.draw.trials import RATE, Space
from seatrial.harness.search.state import SearchState
from seatrial.harness.search.work.purposes import Probe
from seatrial.harness.search.work.tasks import Inquiry, Phase, Task
from seatrial.harness.trial.runners.deletion_trial import probing_deletions
from seatrial.harness.trial.runners.register_trial import fact_of_client, probing_keys
from seatrial.harness.trial.settings.facts import Fact, Topic, declared_facts
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.harness.trial.shrinking.attempts import Steps


def _keys(space: Space) -> Steps[Fact | None]:
    return probing_keys(space.base, space.driver)


def _deletions(space: Space) -> Steps[Fact | None]:
    return probing_deletions(Prepared.of(structs.replace(space.base, load_shape="bursts", rate=RATE)))


PROBES: Final[dict[Topic, Callable[[Space], Steps[Fact | None]]]] = {Topic.KEYS: _keys, Topic.DELETIONS: _deletions}


def first_facts(space: Space) -> list[Fact]:
    """Return the facts that need no run."""
    of_client = None if "workloads" in space.fixed else fact_of_client(space.base, space.driver)
    return [*declared_facts(space.base, space.driver, space.fixed), *filter(None, [of_client])]


class Probes:
    """The probes of one search. They run one at a time, and before anything else."""

    def __init__(self, state: SearchState) -> None:
        self._state = state
        self._inquiry: Inquiry | None = None
        self._asked: set[tuple[Topic, str]] = set()  # with the environment
        self._learned: list[Fact] = []

    @property
    def is_waiting(self) -> bool:
        return self._inquiry is not None and not self._inquiry.is_finished

    def next_task(self) -> Task | None:
        while self.is_waiting or self._begin_next():
            assert self._inquiry is not None
            if (task := self._inquiry.next_task()) or self.is_waiting:
                return task
        return None

    def take_facts(self) -> list[Fact]:
        """Return what the latest result has shown. A probe that needs no run shows nothing."""
        facts, self._learned = self._learned, []
        return facts

    def _begin_next(self) -> bool:
        space, facts = self._state.space, self._state.campaign.facts
        for topic, probe in PROBES.items():
            if not facts.knows(topic) and (topic, space.base.environment) not in self._asked:
                self._asked.add((topic, space.base.environment))
                self._inquiry = Inquiry(self._noting(probe(space)), Probe(), Phase.DECIDING)
                return True
        return False

    def _noting(self, steps: Steps[Fact | None]) -> Steps[None]:
        if fact := (yield from steps):
            self._learned.append(fact)
