"""Attaches message filters to the links of a system that does not filter its own messages.

It accepts the same requests as the built-in server. The proxies filter TCP, and the packet relay filters datagrams.

Invariant: if any traffic on a filter's links could not be read, the filter raises ClusterError.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import permutations
from typing import Any, Final, Protocol, cast

from msgspec.structs import replace

from seatrial.harness.cluster.connectivity import Link
from seatrial.harness.cluster.driver import Driver
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.message_filters import FilterFault
from seatrial.harness.proxy.messages.filters import Action, FilterReport, FilterRule
from seatrial.harness.proxy.messages.format import MessageFormat
from seatrial.inputs.filter_request import FilterRequest
from seatrial.inputs.structs import parse_struct
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.inputs.system_names import shown_name
from seatrial.lifetimes.cancellation import run_shielded

ACTIONS: Final = ("drop", "lose", "hold", "delay", "reorder", "duplicate", "count")
TYPES_SHOWN: Final = 10


class FilterHost(Protocol):
    """The process that carries the traffic between nodes. Its methods raise ClusterError."""

    async def attach_filter(self, number: int, rule: FilterRule) -> None: ...

    async def read_filter(self, number: int) -> FilterReport: ...

    async def detach_filter(self, number: int) -> FilterReport: ...


class _Request(FilterRequest, frozen=True):
    after: int = 0
    limit: int | None = None
    probability: float | None = None

    def covers(self, link: Link, nodes: Collection[int]) -> bool:
        source, target = link
        if self.from_ and source not in self.from_:
            return False
        if self.to and target not in self.to:
            return False
        return (source if self.side == "send" else target) in nodes


def filters_lack(driver: Driver, *, has_namespaces: bool, has_engine: bool) -> str | None:
    """Return why the messages of a system cannot be filtered on its links in an environment, or None."""
    if (declared := driver.message_format) is None:
        return (
            f"{shown_name(driver.name)} does not support message faults: the fault messages requires the built-in "
            'server (--system builtin) with the option test_hooks=true, or a line such as messages = "http" in the '
            "system file, or the attribute message_format in a driver (see `seatrial docs message-filters`)"
        )
    is_udp = declared.protocol == "udp"
    if has_engine:
        return f"--env exact cannot filter messages; use --env {'netns' if is_udp else 'local'}"
    if is_udp and not has_namespaces:
        return "the proxies of --env local carry no datagrams; use --env netns to filter them"
    if has_namespaces and not is_udp:
        return "--env netns and images can filter only datagrams; run the nodes with --env local to filter TCP"
    return None


def rules_of(
    requests: Sequence[Mapping[str, Any]], nodes: Collection[int], members: Collection[int], declared: MessageFormat
) -> list[FilterRule]:
    """Convert the requests for some nodes to rules on links. Raises ValueError.

    Requests that differ only in their links become one rule, so that no message is counted twice.
    """
    links_by_rule: dict[FilterRule, set[Link]] = {}
    for body in requests:
        request = parse_struct(dict(body), _Request)
        if unknown := {*nodes, *request.from_, *request.to}.difference(members):
            raise ValueError(f"there is no node {min(unknown)}; the cluster has {sorted(members)}")
        if len(nodes) == 1 and {*request.from_, *request.to} == set(nodes):
            raise ValueError(f"`peers` must name other nodes than the target, node {min(nodes)}")
        links = links_by_rule.setdefault(_rule_of(request, declared), set())
        links.update(link for link in permutations(members, 2) if request.covers(link, nodes))
    return [replace(rule, links=frozenset(links)) for rule, links in links_by_rule.items()]


def _rule_of(request: _Request, declared: MessageFormat) -> FilterRule:
    action, _, kind = request.rule.partition("-")
    if action not in ACTIONS:
        raise ValueError(unknown_name_message("rule", request.rule, ACTIONS))
    if request.group:
        raise ValueError("`group` requires the built-in server; put the group into the type with a `name` function")
    may_duplicate = declared.protocol == "udp" or "duplicate" in declared.allows
    if action == "duplicate" and not may_duplicate:
        raise ValueError(
            "TCP never duplicates a message; if a custom protocol or a gRPC stream tolerates that, "
            'add allows = ["duplicate"] to [messages]'
        )
    is_delay = action in ("delay", "reorder")
    if is_delay and not request.value > 0:
        raise ValueError(f"the rule {action} needs a positive `delay_ms`")
    return FilterRule(
        action=cast(Action, "drop" if action == "lose" else action),
        types=request.messages or (() if kind in ("", "messages") else (kind,)),
        after=request.after or (int(request.value) if action == "drop" else 0),
        limit=request.limit,
        probability=_probability_of(request, action),
        delay_s=request.value / 1e6 if is_delay else 0,
        seed=request.seed,
    )


def _probability_of(request: _Request, action: str) -> float:
    default = request.value if action in ("lose", "duplicate") else 1.0
    probability = default if request.probability is None else request.probability
    if not 0 <= probability <= 1:
        raise ValueError(f"the probability of {request.rule} must be between 0 and 1, not {probability:g}")
    return probability


@asynccontextmanager
async def filtered_on_links(
    host: FilterHost, rules: Sequence[FilterRule], numbers: Iterator[int]
) -> AsyncIterator[FilterFault]:
    """Attach filters during the block. `numbers` yields their ids. Raises ClusterError."""
    numbered = {next(numbers): rule for rule in rules}
    reports: list[FilterReport] = []

    async def read() -> FilterFault:
        return _add_up([await host.read_filter(number) for number in numbered], FilterFault())

    async def detach(number: int) -> None:
        reports.append(await run_shielded(host.detach_filter(number)))

    async def attach_all(stack: AsyncExitStack) -> None:
        for number, rule in numbered.items():
            await host.attach_filter(number, rule)
            stack.push_async_callback(detach, number)

    fault = FilterFault(read=read)
    try:
        async with AsyncExitStack() as stack:
            await run_shielded(attach_all(stack))
            await read()
            yield fault
    finally:
        fault.read = None
        _add_up(reports, fault)


def _add_up(reports: Sequence[FilterReport], fault: FilterFault) -> FilterFault:
    for report in reports:
        if report.error:
            raise ClusterError(report.error)
        fault.counters.update(report.counters)
        fault.by_pattern.update(report.by_pattern)
        fault.types |= Counter(report.types)
    if not fault.matched:
        seen = ", ".join(repr(name) for name, _ in fault.types.most_common(TYPES_SHOWN))
        fault.note = f"no message matched; its links carried {seen or 'no complete message'}"
    return fault
