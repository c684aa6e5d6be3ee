"""Feeds an application, observes it until it has finished, and returns the verdict on it.

Invariant: each observation reads the committed offsets before the outputs. So if a committed input has no output, the
output was really missing when the input was committed.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from seatrial.applications.commit_watcher import CommitWatch
from seatrial.applications.conditions import CommittedTransactions, faults_since, ineffective_faults, unless_untested
from seatrial.applications.feed import Feed, producing, takes_requests
from seatrial.applications.journal import Journal
from seatrial.applications.process import Application, default_name
from seatrial.applications.requests.bench import RequestBench
from seatrial.applications.requests.exploration import RequestExploration
from seatrial.applications.requests.feed import RequestFeed, open_http
from seatrial.applications.requests.findings import Explored, Way
from seatrial.applications.requests.login import Login
from seatrial.applications.requests.results import ask_database
from seatrial.applications.requests.verdict import check_requests, with_untested
from seatrial.applications.shape import Shape, as_id, as_value, extract, extractor
from seatrial.applications.topic_reader import Topic, committed_offsets, group_names
from seatrial.checkers.base import Validity, Verdict
from seatrial.checkers.kafka.application import (
    Commit,
    Observation,
    TrackedRecord,
    judge_application,
    stood_still,
)
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.database_proxies import DatabaseProxy
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.environments.local.cluster import ProcessCluster
from seatrial.harness.faults.targets import Target
from seatrial.harness.scripted.errors import NotSupported
from seatrial.harness.scripted.faults import FaultLog
from seatrial.harness.scripted.run_records import Records
from seatrial.harness.scripted.waiting import WaitTimeout
from seatrial.history import Json
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.text.wording import plural

PAUSE_S = 0.25
EXTRA_OUTPUTS_MAX = 100  # Outputs beyond this many per input no longer count as progress, so the wait ends.


class Applications:
    """Feeds and checks the applications that run against one cluster.

    `journal` is the file in which the brokers log every append and offset commit (`--test-journal`). It is None if they
    write no such file.
    """

    def __init__(
        self, cluster: Cluster, records: Records, journal: Path | None, faults: FaultLog | None = None
    ) -> None:
        self.watch = CommitWatch()
        self.requests = RequestFeed(records.now_ns)
        self.coverage = CommittedTransactions(cluster.database_proxies)
        self.programs: dict[str, Application] = {}  # by name
        self._cluster = cluster
        self._records = records
        self._journal = journal
        self._faults = faults or FaultLog(records, cluster.connected_majority)
        self._began_ns = records.now_ns()  # when the current test first fed a topic
        self._is_checked = True  # After a check, the next feed starts a new test.
        self._feeds: dict[asyncio.Task[None], bool] = {}  # whether each sends requests

    @asynccontextmanager
    async def running(
        self, command: str | Sequence[str], name: str | None, port: int | None, variables: Mapping[str, str]
    ) -> AsyncIterator[Application]:
        """Run a program of the application during the block."""
        if not isinstance(self._cluster, ProcessCluster):
            raise NotSupported("an application's process requires real processes; use the environment local")
        if name is None:
            name = default_name(len(self.programs) + 1 if default_name(1) in self.programs else 1)
        if name in self.programs or name in list(Target):
            raise ValueError(f"{name!r} is already the name of a target; give the application another `name`")
        directory = self._cluster.run.root / "applications"
        program = Application(name, command, port=port, variables=variables, directory=directory, faults=self._faults)
        self.programs[name] = program
        try:
            async with program.running():
                yield program
        finally:
            del self.programs[name]

    async def explore(
        self,
        feed: Feed,
        shape: Shape,
        ways: Sequence[Way],
        budget_s: float,
        progress: Callable[[str], None] = lambda line: None,
        services: Sequence[str] = (),
        *,
        spared: Collection[Application] = (),
        log_in: Callable[[], Any] | None = None,
    ) -> Explored:
        """Fail each commit of one request in each way. Raises ValueError, ClusterError.

        `services` names the Compose services that kills affect, besides the programs that are not `spared`.
        """
        if not self._cluster.database_proxies:
            raise NotSupported("exploring a request requires PostgreSQL, MySQL or Redis")
        if not takes_requests(feed.topic):
            raise ValueError(f"the request must be a URL or a function, not {feed.topic!r}")
        if not all(isinstance(source, str) or callable(source) for source in shape.sources):
            raise ValueError("`results` must be a query or a function")
        if log_in and callable(feed.topic):
            raise ValueError("`login` applies only to a URL")
        if not all(isinstance(program, Application) for program in spared):
            raise ValueError("`spare` takes a list of the programs that `cluster.application` returns")
        login = Login(log_in) if log_in else None
        exits = {program: len(program.exits) for program in spared}
        await self.finish()
        last_number = max(self.requests.sent, default=0)
        self.requests.sent = {}
        self.requests.is_checked = True
        async with open_http(feed, login) as http:
            bench = RequestBench(
                cluster=self._cluster,
                programs=[program for program in self.programs.values() if program not in spared],
                services=[self._cluster.driver.named_nodes[name] for name in services],
                faults=self._faults,
                requests=self.requests,
                http=http,
                feed=feed,
                shape=shape,
                login=login,
                last_number=last_number,
            )
            explored = await RequestExploration(bench, ways, budget_s=budget_s, progress=progress).run()
        for program, earlier in exits.items():
            if len(program.exits) > earlier:
                raise ClusterError(f"a mock may have lost its state, because {program.exits[-1]}")
        return explored

    def exported_proxies(self) -> list[DatabaseProxy]:
        """Return copies of this cluster's database proxies, for another cluster to inject faults and run queries.

        The database is not a node of that cluster, so each copy has no `node`, and has a function that queries it.
        """
        select = partial(ask_database, self._cluster)
        return [replace(proxy, node=None, select=select) for proxy in self._cluster.database_proxies]

    async def feed(self, servers: str, feed: Feed) -> asyncio.Task[None]:
        """Start sending in the background. Raises ValueError, or ClusterError if the target is not ready."""
        if not (of_requests := takes_requests(feed.topic)):
            self.begin(servers)
            if self._is_checked:
                self._began_ns = self._records.now_ns()
                self._is_checked = False
        elif any(requests and not task.done() for task, requests in self._feeds.items()):
            raise ValueError("requests are still being sent; one application can have only one feed at a time")
        sending = await (self.requests.sending(feed) if of_requests else producing(servers, feed))
        if of_requests and not self.requests.sent:
            await self.coverage.begin()
        task = asyncio.create_task(sending)
        self._feeds[task] = of_requests
        return task

    async def finish(self, *feeds: asyncio.Task[None]) -> None:
        """Wait for all responses to these feeds, or to all. Raises ClusterError if a record was not acknowledged."""
        for task in feeds or [*self._feeds]:
            if self._feeds.get(task):
                self.requests.end()
            try:
                await task
            finally:
                self._feeds.pop(task, None)

    async def cancel(self, *feeds: asyncio.Task[None]) -> None:
        await cancel_and_wait([task for task in feeds or [*self._feeds] if self._feeds.pop(task, None) is not None])

    def begin(self, servers: str) -> None:
        """Start polling the consumer groups' committed offsets, unless the brokers log every commit to a file."""
        _require_kafka(servers)
        if self._journal is None:
            self.watch.begin(servers)

    async def verdict(self, servers: str, shape: Shape, kinds: Sequence[str] = ()) -> Verdict:
        """Wait for an application to process its input, and then check its outputs and offset commits.

        The wait also ends after `shape.settle_s` seconds without progress. VALID requires that the faults in `kinds`,
        and all others that were injected, took effect.

        Raises:
            ValueError: A topic or the group does not exist, or a record has no id.
            Unavailable: The cluster did not respond.
        """
        if shape.of_requests:
            await self.finish()
            return await check_requests(self._cluster, self.requests, self._records.faults, shape, kinds, self.coverage)
        _require_kafka(servers)
        journal = None if self._journal is None else Journal(self._journal, shape.group, shape.inputs + shape.outputs)
        observer = _Observer(servers, shape, journal, self.watch)
        final = None if shape.final is None else {as_id(key): as_value(one) for key, one in shape.final.items()}
        now = asyncio.get_running_loop().time
        await observer.read_inputs()
        deadline, progress = 0.0, None
        while True:
            began = now()
            seen = await observer.observe()
            verdict = judge_application(seen, exactly_once=shape.exactly_once, final=final)
            if progress != (progress := observer.progress(seen)):
                deadline = now() + shape.settle_s
            is_last = began >= deadline
            if is_last or _is_settled(shape, seen, verdict):
                backlog = await observer.backlog(seen)
                if is_last or not backlog:
                    break
            await asyncio.sleep(PAUSE_S)
        if backlog:
            why = f"the group has not finished {', '.join(backlog)}, which it also reads"
            seen = replace(seen, approximate={**dict.fromkeys(_checks_of_the_end(shape), why), **seen.approximate})
            verdict = judge_application(seen, exactly_once=shape.exactly_once, final=final)
        await self.watch.end()
        if shape.group is not None and not seen.committed:
            await _require_group(servers, shape.group)
        first_input_ms = min(observer.append_times_ms(observer.sources), default=0)
        verdict = await self._require_effects(verdict, kinds, first_input_ms)
        self._is_checked = True
        faults = self._faults_since(first_input_ms)
        stalls: dict[str, Json] = dict(stood_still(observer.append_times_ms(observer.sinks), faults))
        return replace(verdict, stats={**verdict.stats, "stood_still_ms": stalls})

    async def _require_effects(self, verdict: Verdict, kinds: Sequence[str], first_input_ms: int) -> Verdict:
        """Turn VALID into UNKNOWN if a kind of fault has had no effect.

        A kind whose effect cannot be known until it is healed is only reported as untested.
        """
        # Faults count from the first input record, or from the beginning if there was none (`first_input_ms` is 0).
        since_ns = self._records.recorder.since_begin_ns(1000 * first_input_ms) if first_input_ms else self._began_ns
        active_faults = await self._faults.as_if_healed()  # This reads their evidence, but does not heal them.
        faults = faults_since([*self._records.faults, *active_faults], since_ns)
        # `bit` is whether a fault took effect, or None if that is not known yet.
        effective_kinds = {event.fault for event in faults if event.bit}
        undecided_kinds = {event.fault for event in active_faults if event.bit is None} - effective_kinds
        if undecided_kinds:
            advice = "it is still active; heal it before the check"
            verdict = with_untested(verdict, {f"the effects of {kind}": advice for kind in sorted(undecided_kinds)})
        decided_faults = [event for event in faults if event.fault not in undecided_kinds]
        decided_kinds = [kind for kind in kinds if kind not in undecided_kinds]
        now_ns = self._records.now_ns()
        problem = ineffective_faults(decided_faults, decided_kinds, now_ns, "while the application was working")
        return unless_untested(verdict, problem)

    def _faults_since(self, first_input_ms: int) -> list[tuple[int, str]]:
        """Return (start time in ms, description) for each fault that had not been healed by `first_input_ms`.

        That is the time of the application's first input record, so the faults of earlier tests on a shared cluster are
        omitted. An earlier start time is raised to `first_input_ms`. All times are on the host's monotonic clock, like
        the brokers' append times.
        """
        since_ms = self._records.recorder.since_begin_ns(0) // 1_000_000
        timed = [(event.time_ns // 1_000_000 - since_ms, event) for event in self._records.faults]
        over = {event.id for time_ms, event in timed if event.type == "heal" and time_ms < first_input_ms}
        return [
            (max(time_ms, first_input_ms), event.description)
            for time_ms, event in timed
            if event.type == "inject" and event.id not in over
        ]


def _require_kafka(servers: str) -> None:
    if not servers.strip(","):
        raise NotSupported("this system has no Kafka topics; feed a URL or a function, and check only `results`")


def _is_settled(shape: Shape, seen: Observation, verdict: Verdict) -> bool:
    """Return whether waiting longer cannot change the verdict."""
    if verdict.validity is Validity.UNKNOWN:
        return _is_fixed(shape) or not seen.inputs
    if verdict.stats.get("lost") or verdict.stats.get("wrong-value"):
        return _is_fixed(shape)  # a later stage of the application may still be working
    if seen.committed is not None:
        return not seen.uncommitted()
    return not _checks_of_the_end(shape) or _is_fixed(shape)


def _checks_of_the_end(shape: Shape) -> list[str]:
    """Return the names of the enabled checks that can pass only provisionally until the application has finished.

    For example, one more output record could be a duplicate.
    """
    requested = {"duplicated": shape.exactly_once, "wrong-value": shape.final is not None}
    return [name for name, is_on in (requested | {"unexpected": shape.expect is not None}).items() if is_on]


def _is_fixed(shape: Shape) -> bool:
    """Return whether the test passed the application's outputs as a fixed collection, which waiting cannot change."""
    return shape.results is not None and not callable(shape.results)


async def _require_group(servers: str, group: str) -> None:
    if group not in (names := await group_names(servers)):
        raise ValueError(
            unknown_name_message("consumer group", group, names) if names else f"there is no consumer group {group!r}"
        )


async def wait_for_commits(servers: str, topics: Sequence[str], group: str, timeout_s: float) -> None:
    """Wait until the group has committed past every record of the topics. Raises WaitTimeout, ValueError."""
    _require_kafka(servers)
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    records = await _records_of([Topic(servers, name) for name in topics])
    ends = {(record.topic, record.partition): record.offset + 1 for record in records}
    while True:
        committed = await committed_offsets(servers, group)
        behind = [place for place, end in ends.items() if committed.get(place, 0) < end]
        if not behind:
            return
        if now() >= deadline:
            await _require_group(servers, group)
            place = behind[0]
            raise WaitTimeout(
                f"after {timeout_s:g} s, group {group} has committed offset {committed.get(place, 0)} "
                f"in {place[0]}/{place[1]}, whose end offset is {ends[place]}"
            )
        await asyncio.sleep(PAUSE_S)


class _Observer:
    """Reads an application's input topics, outputs and committed offsets for one check."""

    def __init__(self, servers: str, shape: Shape, journal: Journal | None, watch: CommitWatch) -> None:
        self._servers, self._shape, self._journal, self._watch = servers, shape, journal, watch
        self.sources = [Topic(servers, name) for name in shape.inputs]
        self.sinks = [Topic(servers, name) for name in shape.outputs]
        self._inputs: list[TrackedRecord] = []
        self._compacted: dict[str, bool] = {}  # For each topic with gaps in its offsets, whether it is compacted.
        self._output_count = 0

    async def read_inputs(self) -> None:
        identify, route = extractor(self._shape.id), self._shape.router()
        for record in await _records_of(self.sources):
            id = as_id(extract(identify, record, "id") if self._shape.final is None else record.key or record.offset)
            self._inputs.append(replace(_passed(record, id), routes=route(record, id)))

    async def backlog(self, seen: Observation) -> list[str]:
        """Return the topics, apart from the inputs, in which the consumer group has not yet committed every record.

        An example is a repartition topic of Kafka Streams. While such records remain, the application may produce more
        outputs, even though it has committed all of its input.
        """
        if not seen.committed or not _checks_of_the_end(self._shape) or _is_fixed(self._shape):
            return []
        names = {name for name, _ in seen.committed} - set(self._shape.inputs)
        topics = [Topic(self._servers, name, seen.committed) for name in sorted(names)]
        return [topic.name for topic in topics if await topic.read_on() or topic.has_open_transaction]

    async def _without_later_inputs(self, outputs: list[TrackedRecord]) -> list[TrackedRecord]:
        """Remove the outputs that belong to input records written after the check began.

        The checker does not know those inputs, so it would report their outputs as having no input.
        """
        known = {record.id for record in self._inputs}
        if all(output.id in known for output in outputs):
            return outputs
        identify = extractor(self._shape.id)
        later = {as_id(extract(identify, one, "id")) for one in await _records_of(self.sources)} - known
        return [output for output in outputs if output.id not in later]

    def progress(self, seen: Observation) -> object:
        """Return a value that changes whenever the application commits an input or writes an output.

        Outputs beyond `EXTRA_OUTPUTS_MAX` per input are not counted, so that endless duplicates do not look like
        progress.
        """
        committed = seen.committed or {}
        offsets = {record.place: committed.get(record.place) for record in self._inputs}
        return offsets, min(self._output_count, EXTRA_OUTPUTS_MAX * len(self._inputs))

    async def observe(self) -> Observation:
        shape = self._shape
        committed = None if shape.group is None else await committed_offsets(self._servers, shape.group)
        records = await _records_of(self.sinks)
        for topic in (*self.sources, *self.sinks):
            if topic.has_gaps and topic.name not in self._compacted:
                self._compacted[topic.name] = await topic.is_compacted()
        if self._journal is not None:
            self._journal.read_on()
        outputs, values = self._from_topics(records) if shape.results is None else await self._from_test()
        if outputs is not None:
            outputs = await self._without_later_inputs(outputs)
            self._output_count = len(outputs)
        seen = Observation(
            inputs=self._inputs, outputs=outputs, values=values, committed=committed, commits=self._commits()
        )
        return self._with_limits(self._without_superseded(seen))

    def _commits(self) -> list[Commit]:
        if self._shape.group is None:
            return []
        commits = self._watch.commits(self._shape.group) if self._journal is None else self._journal.commits
        return [commit for commit in commits if commit.place[0] in self._shape.inputs]

    def _from_topics(self, records: list[Any]) -> tuple[list[TrackedRecord] | None, dict[str, Json]]:
        shape = self._shape
        self._output_count = len(records)
        if shape.final is None:
            identify = extractor(shape.output_id or shape.id)
            return [_passed(one, as_id(extract(identify, one, "id")), self._position(one)) for one in records], {}
        key_of, value_of = extractor(shape.final_key), extractor(shape.final_value)
        last: dict[str, Any] = {}
        for record in records:
            key = as_id(extract(key_of, record, "key"))
            if key not in last or self._is_later(record, last[key], key):
                last[key] = record
        live = {key: record for key, record in last.items() if record.value is not None}
        return None, {key: as_value(extract(value_of, record, "final value")) for key, record in live.items()}

    def _is_later(self, record: Any, other: Any, key: str) -> bool:
        if (record.topic, record.partition) == (other.topic, other.partition):
            return True
        position, other_position = self._position(record), self._position(other)
        if self._journal is None or position is None or other_position is None:
            raise ValueError(f"key {key!r} is in several output partitions, so its last value is undefined")
        return position > other_position

    async def _from_test(self) -> tuple[list[TrackedRecord] | None, dict[str, Json]]:
        results: Any = self._shape.results
        found = results() if callable(results) else results
        found = await found if inspect.isawaitable(found) else found
        if self._shape.final is None:
            return [TrackedRecord(id=as_id(id)) for id in found], {}
        try:
            pairs = found if isinstance(found, Mapping) else dict(found)
        except (TypeError, ValueError) as error:
            raise ValueError(f"when `final` is given, `results` must map each key to its value: {error}") from error
        self._output_count = len(pairs)
        return None, {as_id(key): as_value(value) for key, value in pairs.items()}

    def _position(self, record: Any) -> int | None:
        place = record.topic, record.partition
        if self._journal is None:
            return self._watch.position_of(place, record.offset)
        append = self._journal.append_of(place, record.offset)
        return None if append is None else append.position

    def append_times_ms(self, topics: Sequence[Topic]) -> set[int]:
        """Return when the brokers acknowledged the records of these topics, if they log that (`--test-journal`)."""
        if (journal := self._journal) is None:
            return set()
        records = (record for topic in topics for record in topic.records)
        appends = (journal.append_of((one.topic, one.partition), one.offset) for one in records)
        return {append.time_ms for append in appends if append is not None}

    def _without_superseded(self, seen: Observation) -> Observation:
        """Return the observation, changed so that outputs removed by log compaction are not reported as lost.

        If an output topic is compacted, an input need not have an output when a later input with the same key has one.
        """
        if seen.outputs is None or not any(self._compacted.get(name) for name in self._shape.outputs):
            return seen
        made = {record.id for record in seen.outputs}
        last = {(record.place, record.key): record.offset for record in seen.inputs if record.id in made}
        gone = {r.id for r in seen.inputs if r.id not in made and r.offset < last.get((r.place, r.key), -1)}
        if not gone:
            return seen
        why = f"compaction may have removed the outputs of {plural(len(gone), 'record')}"
        return replace(
            seen,
            inputs=[replace(record, routes=()) if record.id in gone else record for record in seen.inputs],
            approximate={"lost": why},
            # The output that survived compaction may be a replay, so its position proves nothing.
            not_checked={"early": why, "reordered": why},
        )

    def _with_limits(self, seen: Observation) -> Observation:
        """Return a copy of the observation that says which checks are skipped or only approximate, and why."""
        shape = self._shape
        skipped, approximate, incomplete = dict(seen.not_checked), dict(seen.approximate), ""
        if shape.group is None:
            skipped |= dict.fromkeys(("early", "went-back"), "no group was named")
            why = "without a group, it is unknown whether the application has finished"
            approximate |= dict.fromkeys(_checks_of_the_end(shape), why)
        elif not seen.commits:
            skipped |= dict.fromkeys(("early", "went-back"), "no commit of the group was observed")
        elif self._journal is None:
            approximate |= dict.fromkeys(("early", "went-back"), self._watch.describe())
        if shape.results is not None:
            skipped |= dict.fromkeys(("early", "reordered", "stood_still_ms"), "the outputs are not in a topic")
        elif self._journal is None:
            skipped["stood_still_ms"] = "this broker keeps no journal of when it appended a record"
        if _is_fixed(shape) and shape.group is not None and seen.uncommitted():
            incomplete = "`results` was taken before the group had committed its input; wait for that first"
        for topic in self.sources:
            if seen.outputs is not None and topic.is_truncated:
                skipped["invented"] = f"the beginning of {topic.name} was deleted"
            elif seen.outputs is not None and self._compacted.get(topic.name):
                skipped["invented"] = f"{topic.name} is compacted"
        for topic in self.sinks:
            if topic.has_open_transaction:
                incomplete = f"an open transaction hides the end of {topic.name}"
            elif topic.is_truncated:
                why = f"the beginning of {topic.name} was deleted"
                skipped |= dict.fromkeys(("early", "reordered"), why)
                incomplete = incomplete or why
        approximate = {name: why for name, why in approximate.items() if name not in skipped}
        return replace(seen, not_checked=skipped, approximate=approximate, incomplete=incomplete)


async def _records_of(topics: Sequence[Topic]) -> list[Any]:
    for topic in topics:
        await topic.read_on()
    return [record for topic in topics for record in topic.records]


def _passed(record: Any, id: str, written: int | None = None) -> TrackedRecord:
    key = None if record.key is None else as_id(record.key)
    return TrackedRecord(
        id=id, topic=record.topic, partition=record.partition, offset=record.offset, key=key, written=written
    )
