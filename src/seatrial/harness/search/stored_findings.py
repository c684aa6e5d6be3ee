"""The file of findings that a project keeps. Each is a regression test, and can be accepted.

Invariant: a search writes every entry that it has read, so its file can replace the one that it was given.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import structs

from seatrial.harness.faults.episodes import Episode
from seatrial.harness.faults.plan import FaultPlan
from seatrial.harness.search.causes import IDENTIFYING_LINES_MAX, Cause
from seatrial.harness.search.rounds import is_upgrade, plan_of, rounds_of
from seatrial.harness.search.shrinking import REPEATS, at_any_site, distinct, is_short
from seatrial.harness.search.trials import with_plan
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.prepared import Prepared
from seatrial.inputs.files import toml_of
from seatrial.inputs.structs import parse_struct

FORMAT: Final = 1
OTHER_SEEDS: Final = 2
ALWAYS_STORED: Final = ("nodes", "workloads", "seed")
HEADER: Final = b"# For `seatrial search --findings`. To accept a finding, write the reason after `accepted`.\n\n"


class StoredFinding(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One entry. `trial` holds the settings of its smallest trial that the options of a search do not give."""

    title: str
    accepted: str = ""
    cause: Cause
    trial: dict[str, Any]

    @classmethod
    def of(cls, title: str, cause: Cause, trial: Trial, base: Trial) -> StoredFinding:
        """Describe a finding for storage. Only the settings in which its trial differs from `base` are kept."""
        base_settings = msgspec.to_builtins(base)
        settings = {name: value for name, value in msgspec.to_builtins(trial).items() if value is not None}
        differing = {
            name: value for name, value in settings.items() if value != base_settings[name] or name in ALWAYS_STORED
        }
        # One line beyond the limit is kept, so that a log with too many unusual lines is still recognized as such.
        log = cause.log[: IDENTIFYING_LINES_MAX + 1]
        return cls(title=title, cause=structs.replace(cause, log=log), trial=differing)

    def trials(self, base: Trial) -> Iterator[Trial]:
        """Yield the finding's trial, and then the same rounds with other seeds. Raises ValueError.

        The program may have changed, so the triggers of the later trials fire at any call site. These trials also
        repeat the rounds of a short plan, apart from its upgrades, because a race may need several attempts.
        """
        parsed = Trial.of_table(self.trial, Path())
        trial = structs.replace(base, **{name: getattr(parsed, name) for name in self.trial})
        yield trial
        rounds = [_at_any_sites(episode) for episode in rounds_of(FaultPlan.from_data(trial.plan))]
        if is_short(rounds):
            rounds = distinct(rounds)
            without_upgrades = [episode for episode in rounds if not is_upgrade(episode)]
            rounds += without_upgrades * (REPEATS - 1)
        for step in range(1, OTHER_SEEDS + 1):
            other = structs.replace(trial, seed=trial.seed + step)
            yield with_plan(other, plan_of(rounds)) if rounds else other


def _at_any_sites(episode: Episode) -> Episode:
    """Return the round with triggers that fire at any call site."""
    return replace(episode, faults=[at_any_site(fault) for fault in episode.faults])


class _File(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    format: int = FORMAT
    finding: list[StoredFinding] = []


def load_findings(path: Path, base: Trial) -> list[StoredFinding]:
    """Read a file of findings for a search with these settings. Raises BadTrial, which names the file."""
    try:
        file = parse_struct(toml_of(path.read_bytes()), _File)
    except OSError as error:
        raise BadTrial(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise BadTrial(f"{path}: {error}") from error
    if file.format > FORMAT:
        raise BadTrial(f"{path} has format {file.format}; upgrade Seatrial to read it")
    for finding in file.finding:
        try:
            Prepared.of(next(finding.trials(base)))
        except ValueError as error:
            raise BadTrial(f"{path}: the finding '{finding.title}' cannot be tried: {error}") from error
    return file.finding


def encode_findings(findings: Sequence[StoredFinding]) -> str:
    return (HEADER + msgspec.toml.encode(_File(finding=list(findings)))).decode()
