"""Send the same requests to Apache Kafka and the built-in server. responses.md lists the differences.

One test, because a broker of Kafka's takes longer to start than all questions together.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest
from about_compaction import compacted
from about_groups import groups
from about_members import members
from about_order import pipelined
from about_records import fetched, idempotent, positions, produced
from about_rights import passwords, rights
from about_topics import described, made, settings
from about_transactions import transactions
from client_brokers import started_brokers
from conversation import Conversation
from real_broker import apache_kafka, lacking

PAGE: Final = Path(__file__).parents[3] / "src/seatrial/server/docs/responses.md"
REASON = lacking()
DIALOGUES: Final = (
    *(produced, idempotent, fetched, positions),
    *(described, made, settings),
    *(groups, members, transactions, compacted),
    *(rights, passwords),
    pipelined,
)
AS_KAFKA: Final = {
    "acls": True,
    "super_users": "User:ANONYMOUS",
    "auto_create_topics": True,
    "group_initial_rebalance_delay_ms": 0,
}


class Difference(NamedTuple):
    """A request (without its version, or with `*`), Kafka's response to it, and ours."""

    asked: str
    kafka: str
    here: str


def accepted(page: str) -> Iterator[Difference]:
    """The page's rows of the form | `asked` | `kafka` | `here` | why |, where `asked` names a request."""
    for asked, kafka, here in re.findall(
        r"^\| `(\w[^`]*: [^`]*)` \| `([^`]*)` \| `([^`]*)` \| .+ \|$", page, re.MULTILINE
    ):
        yield Difference(asked, kafka, here)


def answers(talk: Conversation) -> Mapping[str, Any]:
    talk.wait_for_coordinators()
    found: dict[str, Any] = {}
    for dialogue in DIALOGUES:
        for name, answer in dialogue(talk):
            assert name not in found, f"{name!r} is asked twice"
            found[name] = answer
    return found


def difference(name: str, theirs: Any, ours: Any) -> Difference | None:
    """All fields that differ; where errors do, these alone, for the rest follows from them."""
    there, here = dict(leaves(theirs)), dict(leaves(ours))
    fields = [field for field in {**there, **here} if there.get(field) != here.get(field)]
    fields = [field for field in fields if field.endswith("error_code")] or fields
    if not fields:
        return None

    def said(answer: Mapping[str, Any]) -> str:
        return (
            " ".join(dict.fromkeys(value_of(field, answer[field]) for field in fields if field in answer)) or "nothing"
        )

    return Difference(re.sub(r"^(\w+) \d+:", r"\1:", name), said(there), said(here))


def value_of(field: str, value: Any) -> str:
    name = field.rpartition(".")[2]
    return str(value) if not name or name.endswith("error_code") else f"{name}={value}"


def leaves(answer: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """(path, value) of all that is in an answer."""
    if isinstance(answer, Mapping):
        for name, part in answer.items():
            yield from leaves(part, f"{path}.{name}")
    elif isinstance(answer, list):
        yield f"{path}.length", len(answer)
        for number, part in enumerate(answer):
            yield from leaves(part, f"{path}.{number}")
    else:
        yield path, answer


@pytest.mark.slow
@pytest.mark.external
@pytest.mark.skipif(REASON is not None, reason=str(REASON))
def test_every_difference_from_kafka_is_documented(tmp_path: Path) -> None:
    with started_brokers(1, **AS_KAFKA) as brokers, apache_kafka(tmp_path, "127.0.0.1") as address:
        theirs, ours = (answers(Conversation(one)) for one in (address, str(brokers.addresses[1].kafka)))
    assert theirs.keys() == ours.keys()
    found = {difference(name, answer, ours[name]) for name, answer in theirs.items()} - {None}
    rows = set(accepted(PAGE.read_text()))

    def fits(row: Difference, one: Difference) -> bool:
        return fnmatchcase(one.asked, row.asked) and one[1:] == row[1:]

    missing = sorted(one for one in found if one and not any(fits(row, one) for row in rows))
    outdated = sorted(row for row in rows if not any(one and fits(row, one) for one in found))
    told = [f"| `{one.asked}` | `{one.kafka}` | `{one.here}` | |" for one in missing]
    assert not missing and not outdated, "\n".join(
        ["differ, and are not in the page:", *told, "no longer so:", *map(str, outdated)]
    )
