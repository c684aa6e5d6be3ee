"""The conditions for VALID that concern the faults of an application test, on Kafka or on a database.

Invariant: VALID requires that each kind of fault took effect, and that each fault of single commits hit every
transaction that wrote.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from seatrial.checkers.base import Validity, Verdict
from seatrial.harness.cluster.database_proxies import DatabaseProxy, commit_counts, watch_commits
from seatrial.harness.faults.single_requests import TRANSACTIONS, RequestError
from seatrial.harness.proxy.counters import FURTHER_NAMES
from seatrial.harness.proxy.sql_text import SEPARATOR, abbreviated
from seatrial.harness.trial.judge.fault_effects import missing_effect
from seatrial.history import FaultEvent
from seatrial.text.screen import clipped

NAMES_SHOWN_MAX: Final = 3
NAME_COLUMNS: Final = 160
IDLE_S: Final = 1.0  # for which the commits of an application without requests are observed


def faults_since(faults: Sequence[FaultEvent], since_ns: int) -> list[FaultEvent]:
    """Return the events of the faults that had not been healed by that time."""
    over = {event.id for event in faults if event.type == "heal" and event.time_ns < since_ns}
    return [event for event in faults if event.id not in over and event.type != "skip"]


def ineffective_faults(faults: Sequence[FaultEvent], kinds: Sequence[str], until_ns: int, when: str) -> str:
    """Describe the first kind that had no effect before `until_ns`, of those that were requested or injected."""
    in_time = [event for event in faults if event.type != "inject" or event.time_ns <= until_ns]
    for kind in dict.fromkeys([*kinds, *(event.fault for event in faults)]):
        if problem := missing_effect(kind, in_time, if_absent=f" {when}", counts_active_outages=True):
            return problem
    return ""


def unless_untested(verdict: Verdict, problem: str) -> Verdict:
    """Turn VALID into UNKNOWN if there is a problem."""
    if problem and verdict.validity is Validity.VALID:
        return replace(verdict, validity=Validity.UNKNOWN, reason=problem)
    return verdict


def is_ignored(name: str, ignore: Collection[str]) -> bool:
    return any(text.lower() in name.lower() for text in ignore)


def quoted(*names: str) -> str:
    """Format the names of transactions for a message."""
    shown = ", ".join(f"`{clipped(abbreviated(name), NAME_COLUMNS)}`" for name in names[:NAMES_SHOWN_MAX])
    return shown + (f" and {len(names) - NAMES_SHOWN_MAX} more" if len(names) > NAMES_SHOWN_MAX else "")


class CommittedTransactions:
    """The transactions that an application has committed since its first request."""

    def __init__(self, proxies: Sequence[DatabaseProxy]) -> None:
        self._proxies = proxies
        self._earlier = Counter[str]()

    async def begin(self) -> None:
        await watch_commits(self._proxies, is_on=True)
        self._earlier = await commit_counts(self._proxies)

    async def end(self) -> None:
        await watch_commits(self._proxies, is_on=False)

    async def commits(self, *, only_sql: bool = False) -> Counter[str]:
        proxies = [proxy for proxy in self._proxies if proxy.speaks_sql or not only_sql]
        return await commit_counts(proxies) - self._earlier

    async def gap(self, faults: Sequence[FaultEvent], ignore: Collection[str]) -> str:
        """Name the transactions that a kind of commit fault never hit, or return "" if there are none."""
        return missed_transactions(faults, await self.commits(), await self.commits(only_sql=True), ignore)

    async def hits_of_background_only(self, faults: Sequence[FaultEvent]) -> str:
        """Describe the transactions that faults hit if the application commits all of them by itself, or return ""."""
        hit = set[str]().union(*hits_by_kind(faults).values())
        if not hit:
            return ""
        before = await self.commits()
        await asyncio.sleep(IDLE_S)
        if hit - (await self.commits() - before).keys():
            return ""
        return (
            f"no request failed, and the application also commits {quoted(*sorted(hit))} without one, "
            "so the faults may have missed the requests: raise their `count`, or explore the request"
        )


def missed_transactions(
    faults: Sequence[FaultEvent], names: Collection[str], sql_names: Collection[str], ignore: Collection[str]
) -> str:
    """Describe the first kind of commit fault that missed one of these transactions. Errors apply only to SQL."""
    for kind, hit in hits_by_kind(faults).items():
        missed = [name for name in names if name not in hit and not is_ignored(name, ignore)]
        if kind == RequestError.name:  # An error can end a transaction before its last statement.
            starts = tuple(name + SEPARATOR for name in hit)
            missed = [name for name in missed if name in sql_names and not name.startswith(starts)]
        if missed:
            return f"no {kind} hit {quoted(*missed)}: keep the fault active for longer, or use `ignore`"
    return ""


def hits_by_kind(faults: Sequence[FaultEvent]) -> dict[str, set[str]]:
    """Return the names of the transactions that each kind of commit fault has hit."""
    hits: dict[str, set[str]] = {}
    for event in faults:
        names = (event.evidence or {}).get(TRANSACTIONS)
        if isinstance(names, dict):
            hits.setdefault(event.fault, set()).update(names.keys() - {FURTHER_NAMES})
    return hits
