"""The rounds that were the first to reach a block of code, a kind of log line or a call site: learned.json.

Invariant: a round is kept only while drawn trials seldom reach something that it was the first to reach.
"""

from __future__ import annotations

import math
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from seatrial.harness.environments.exact.coverage import Coverage
from seatrial.harness.faults.episodes import Episode, plan_of
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.output.rundir import write_whole
from seatrial.harness.search.findings import Examination
from seatrial.harness.search.trials import Setup, Space
from seatrial.harness.trial.settings.model import VALUE_SIZE_MAX, BadTrial, Trial
from seatrial.inputs.structs import parse_struct_json
from seatrial.inputs.system_names import shown_name

MEMORY: Final = "learned.json"
FORMAT: Final = 1
RARE_TRIALS: Final = 2  # Something is rare if at most this many drawn trials have reached it, or at most RARE_SHARE.
RARE_SHARE: Final = 0.1
ROUNDS_MAX: Final = 500

Count = Annotated[int, msgspec.Meta(ge=0)]


class KeptRound(msgspec.Struct, kw_only=True, eq=False):
    """A round with the settings of its trial. `faults` are those that its search was given."""

    environment: str
    faults: tuple[str, ...]
    setup: Setup
    value_size: Annotated[int, msgspec.Meta(ge=1, le=VALUE_SIZE_MAX)] | None = None
    plan: Annotated[list[dict[str, Any]], msgspec.Meta(min_length=1)]
    rare: Annotated[list[str], msgspec.Meta(min_length=1)]
    variations: Count = 0

    @property
    def weight(self) -> float:
        """The priority of another variation. It grows with the round's rare finds, and falls with each variation."""
        return math.log2(1 + len(self.rare)) / (1 + self.variations)

    @property
    def episode(self) -> Episode:
        """The round, parsed from its stored plan. Raises ValueError if that is malformed or names a missing node."""
        plan = FaultPlan.from_data(self.plan)
        plan.require_nodes(self.setup.nodes)
        return Episode.of(plan.faults)

    def suits(self, space: Space) -> bool:
        """Return whether this round is possible with the faults, environment and settings of a search."""
        has_faults = set(self.faults) <= set(space.base.faults)
        return has_faults and self.environment == space.base.environment and space.allows(self.setup)


class Memory(msgspec.Struct, kw_only=True):
    """The state that `--resume` continues.

    Attributes:
        drawn: The number of drawn trials that have started, which is the offset of the next one's seed.
        varied: The same for the trials of variations.
        builds: The hash of each program, by its path.
        hits: For everything that was reached, the number of drawn trials that reached it.
    """

    format: int = FORMAT
    system: str
    drawn: Count = 0
    varied: Count = 0
    builds: dict[str, str] = {}
    hits: dict[str, int] = {}
    rounds: list[KeptRound] = []

    @property
    def trials(self) -> int:
        return self.drawn + self.varied

    def learn(self, trial: Trial, examination: Examination, faults: tuple[str, ...], *, is_drawn: bool) -> None:
        """Keep the trial's rounds that were the first to reach a block of code, a kind of log line or a call site.

        `faults` are those of the whole search. `is_drawn` is false if the trial consists of variations of kept rounds.
        """
        self._forget_replaced_builds(examination.coverage)
        for visit in examination.visits:  # Each lists what one part of the run reached, usually a round.
            newly_reached = [name for name in visit.reached if name not in self.hits]
            self._count_hits(visit.reached, is_drawn=is_drawn)
            if newly_reached and visit.round is not None:
                kept = KeptRound(
                    environment=trial.environment,
                    faults=faults,
                    setup=Setup.of(trial),
                    value_size=trial.value_size,
                    plan=plan_of([visit.round]).to_data(),
                    rare=newly_reached,
                )
                self.rounds.append(kept)
        self._drop_common_rounds()

    def _count_hits(self, reached: list[str], *, is_drawn: bool) -> None:
        """Record what a trial reached.

        Only a freshly drawn trial raises the counts, because a variation of a round is meant to reach the same again.
        """
        for name in reached:
            self.hits.setdefault(name, 0)
            if is_drawn:
                self.hits[name] += 1

    def _drop_common_rounds(self) -> None:
        """Drop the rounds that reached nothing that is still rare, and keep the best `ROUNDS_MAX` of the others."""
        rare_hits_max = max(RARE_TRIALS, RARE_SHARE * self.drawn)
        for kept in self.rounds:
            kept.rare = [name for name in kept.rare if self.hits.get(name, 0) <= rare_hits_max]
        still_rare = [kept for kept in self.rounds if kept.rare]
        still_rare.sort(key=lambda kept: kept.weight, reverse=True)
        self.rounds = still_rare[:ROUNDS_MAX]

    def _forget_replaced_builds(self, coverage: Coverage) -> None:
        """Drop the hit counts of the code blocks of programs that have been rebuilt.

        A block's name begins with the hash of its program. The rounds that reached it are still worth varying.
        """
        builds = self.builds | {program.path: program.hash for program in coverage.programs}
        for replaced_hash in set(self.builds.values()) - set(builds.values()):
            self.hits = {name: hits for name, hits in self.hits.items() if not name.startswith(f"{replaced_hash} ")}
        self.builds = builds

    def save(self, path: Path) -> None:
        write_whole(path, msgspec.json.encode(self).decode() + "\n")


def load_memory(path: Path, space: Space) -> Memory:
    """Read the file of `--resume`, or create it. Raises BadTrial, which names the file."""
    try:
        if not path.exists():
            Memory(system=space.driver.name).save(path)
        memory = parse_struct_json(path.read_bytes(), Memory)
        if memory.format > FORMAT:
            raise ValueError(f"it has format {memory.format}; upgrade Seatrial to read it")
        if memory.system != space.driver.name:
            raise ValueError(
                f"it is from a search of {shown_name(memory.system)}, not of {shown_name(space.driver.name)}"
            )
        # The plan is not needed. Building it raises ValueError for a malformed round now, instead of mid-search.
        plan_of([kept.episode for kept in memory.rounds if kept.suits(space)])
    except OSError as error:
        raise BadTrial(f"--resume {path}: {error.strerror}") from error
    except ValueError as error:
        raise BadTrial(f"--resume {path}: {error}") from error
    return memory
