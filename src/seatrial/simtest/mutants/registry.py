"""The catalogue of all mutants by name.

Names are unique and stable, because replay commands and recorded seeds refer to them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from seatrial.inputs.suggestions import nearest
from seatrial.simtest.mutants.compaction import COMPACTION_MUTANTS
from seatrial.simtest.mutants.groups import GROUP_MUTANTS
from seatrial.simtest.mutants.membership import MEMBERSHIP_MUTANTS
from seatrial.simtest.mutants.mutation import Mutant
from seatrial.simtest.mutants.raft import ELECTION_MUTANTS, REPLICATION_MUTANTS
from seatrial.simtest.mutants.reads import PROGRESS_MUTANTS, READ_MUTANTS, SNAPSHOT_MUTANTS
from seatrial.simtest.mutants.server import KAFKA_MUTANTS, MACHINE_MUTANTS, SERVER_MUTANTS
from seatrial.simtest.mutants.storage import STORAGE_MUTANTS, TRANSPORT_MUTANTS
from seatrial.simtest.mutants.transactions import TRANSACTION_MUTANTS

AREAS: Final[Mapping[str, tuple[Mutant, ...]]] = {
    "elections": ELECTION_MUTANTS,
    "replication": REPLICATION_MUTANTS,
    "snapshots": SNAPSHOT_MUTANTS,
    "reads": READ_MUTANTS,
    "progress": PROGRESS_MUTANTS,
    "membership": MEMBERSHIP_MUTANTS,
    "storage": STORAGE_MUTANTS,
    "transport": TRANSPORT_MUTANTS,
    "state machines": MACHINE_MUTANTS,
    "Kafka": KAFKA_MUTANTS,
    "consumer groups": GROUP_MUTANTS,
    "transactions": TRANSACTION_MUTANTS,
    "compaction": COMPACTION_MUTANTS,
    "server": SERVER_MUTANTS,
}
MUTANTS: Final[Mapping[str, Mutant]] = {mutant.name: mutant for area in AREAS.values() for mutant in area}


class UnknownMutant(LookupError):
    """There is no mutant of that name."""


def chosen(names: Iterable[str] | str) -> list[Mutant]:
    """Return the named mutants, or all for "all", in catalogue order without duplicates. Raises UnknownMutant."""
    if names == "all":
        return list(MUTANTS.values())
    wanted = {names} if isinstance(names, str) else set(names)
    for name in sorted(wanted - MUTANTS.keys()):
        meant = nearest(name, MUTANTS)
        hint = f"did you mean {meant!r}? " if meant else ""
        raise UnknownMutant(f"unknown mutant {name!r}; {hint}`seatrial sim --mutant all` runs every mutant")
    return [mutant for mutant in MUTANTS.values() if mutant.name in wanted]
