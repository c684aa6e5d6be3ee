"""The `cluster` object of a scenario test, which is the same in every environment.

`recording_cluster` records the faults. This module adds the clients, the waits and the checks.

Invariant: every wait has a deadline, which is 10 s by default.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

from seatrial.applications.application import Applications, wait_for_commits
from seatrial.applications.feed import EXPLORING_RETRIES, Feed, Part
from seatrial.applications.process import Application
from seatrial.applications.requests.findings import judge_exploration, ways_named
from seatrial.applications.shape import Expect, Identify, Results, Shape, as_topics
from seatrial.applications.topic_reader import records_in
from seatrial.checkers.base import Evidence, Validity, Verdict
from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.errors import ClusterError
from seatrial.harness.cluster.status import StatusByNode, is_led
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults.base import Fault, Injection
from seatrial.harness.faults.nemesis import run_plan
from seatrial.harness.faults.plan import FaultPlan, PlannedFault, build_fault
from seatrial.harness.faults.targets import Target
from seatrial.harness.scripted.errors import NotSupported
from seatrial.harness.scripted.run_records import HistoryHandle
from seatrial.harness.scripted.waiting import TIMEOUT_S, eventually, retry
from seatrial.harness.trial.live.convergence import converged
from seatrial.harness.trial.live.phases import endpoints_of
from seatrial.harness.trial.live.status_poller import INTERVAL_S
from seatrial.harness.trial.settings.resolver import register_level_of
from seatrial.harness.workloads import registry
from seatrial.harness.workloads.base import Endpoint, Workload
from seatrial.harness.workloads.detect_protocol import Dialect
from seatrial.harness.workloads.kafka.librdkafka_settings import bootstrap
from seatrial.harness.workloads.kafka.security import Servers, for_librdkafka
from seatrial.harness.workloads.kv_register import KvWorkload
from seatrial.harness.workloads.user_workload import Workload as UserWorkload
from seatrial.history import FaultEvent, MessageSeen
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.scenario.checking import demand_valid, judge
from seatrial.scenario.environment import EnvironmentOps
from seatrial.scenario.episodes import plan_of_episode
from seatrial.scenario.key_value import KeyValue
from seatrial.scenario.log import Log
from seatrial.scenario.members import Members
from seatrial.scenario.node_checks import NodeChecks
from seatrial.scenario.recording_cluster import RecordedCluster
from seatrial.scenario.system_client import SystemClient
from seatrial.scenario.traffic import Traffic
from seatrial.text.wording import plural

LOG_LINES = 20
DIGEST_TIMEOUT_S = 5.0  # Computing a digest reads all of a node's data.


class ScenarioCluster(RecordedCluster):
    """The cluster that a test receives. It adds clients and checks to `RecordedCluster`.

    Attributes:
        kv: The key-value client. Its operations, like those of `log(…)`, are recorded in `history`.
        members: The membership client.
        history: The recorded operations, to which a test can add its own.
        variables: The connection strings by environment variable, such as DATABASE_URL.
    """

    def __init__(self, inner: Cluster, surroundings: EnvironmentOps, *, seed: int, journal: Path | None = None) -> None:
        super().__init__(inner, surroundings, seed=seed)
        self.history = HistoryHandle(self.records)
        system_client = SystemClient(self, surroundings.open_load_http)
        self.probe_write = inner.probe_write = system_client.probe_write
        self.kv = KeyValue(self, self.rng.child("kv"), system_client=system_client)
        self.members = Members(self)
        self.applications = Applications(inner, self.records, journal, self._faults)
        self.commits = self.applications.watch
        self.variables: Mapping[str, str] = {}
        self.node_checks = NodeChecks(self, inner)
        self._logs: dict[str, Log] = {}
        self._traffics = 0  # counter that gives each traffic its own random stream
        self._loads: list[Traffic] = []
        self._fixed_keys: list[str] = []  # the workloads that cannot run again

    # -- clients

    def log(self, topic: str = "t", *, partitions: int = 1, replication: int | None = None) -> Log:
        """Return the client for a topic, which is created on first use.

        Args:
            replication: The replication factor. None puts a replica on every node.

        Raises:
            ValueError: The topic was already requested with fewer partitions.
        """
        made = self._logs.get(topic)
        if made is None:
            made = self._logs[topic] = Log(self, topic, partitions=partitions, replication=replication)
        if made.partitions < partitions:
            raise ValueError(
                f"topic {topic} already has {plural(made.partitions, 'partition')}; "
                "pass `partitions` in the first call for the topic"
            )
        return made

    def traffic(
        self,
        *own: str | UserWorkload,
        kv: bool | Workload | None = None,
        log: bool | Workload = False,
        rate: float = 50.0,
        consistency: str | None = None,
    ) -> AbstractAsyncContextManager[Traffic]:
        """Run workloads in the background during a block: `async with cluster.traffic("txn") as traffic`.

        They use the clients that come with the system, as in `seatrial run`.

        Args:
            own: Workloads, each given as a name from `seatrial list workloads`, as `file.py:Name` or as an object.
            kv: True to run the standard key-value workload, or a workload object to run in its place. The default is
                True unless other workloads are given.
            log: True to run the standard log workload, or a workload object to run in its place.
            rate: Operations per second for each workload.
            consistency: The level to check, as in `seatrial run --consistency`. The default is the system's own.

        Raises:
            ValueError: A workload is unknown or lacks a client, or it has fixed keys and already ran on this cluster.
                Of the built-in workloads, `kv`, `set` and `log` can run several times.
        """
        self._traffics += 1
        rng = self.rng.child(f"traffic {self._traffics}")
        scope = f"traffic-{self._traffics}"
        workloads = [self._workload(name, f"{scope}-{name}", rate) for name in own]
        for name, wanted in ("kv", not own if kv is None else kv), ("log", log):
            if wanted:
                workloads.append(self._workload(name, scope, rate) if isinstance(wanted, bool) else wanted)
        has_default_registers = any(isinstance(one, KvWorkload) and one is not kv for one in workloads)
        if consistency is None and has_default_registers:
            consistency = register_level_of(self.driver)
        registry.check_at_level(workloads, consistency)
        is_real = not ENVIRONMENTS[self.env].is_simulated  # A seed of the simulator must keep its history.
        traffic = Traffic(workloads, self, self.node_checks, rng)
        self._loads.append(traffic)
        if own:
            return self._watched(traffic)
        return self._watched(traffic, INTERVAL_S) if is_real else traffic.running()

    @contextlib.asynccontextmanager
    async def _watched(self, traffic: Traffic, every: float = 0.05) -> AsyncIterator[Traffic]:
        """Run the background workloads during the block, and sample the nodes' statuses for the checkers."""
        async with self.watch(every), traffic.running():
            yield traffic

    def _workload(self, name: str | UserWorkload, scope: str, rate: float) -> Workload:
        """Create a workload. If it can choose its keys, they begin with `scope`."""
        is_simulated = ENVIRONMENTS[self.env].is_simulated
        arguments: dict[str, Any] = {}
        if name in ("kv", "set"):
            dialect = {"own": Dialect.SEATRIAL, "etcd": Dialect.ETCD}.get(self.system)
            arguments = {"prefix": f"{scope}.", "dialect": dialect, "has_spares": not is_simulated}
        elif name == "log":
            arguments = {"topic": scope}
        elif name in self._fixed_keys:
            raise ValueError(f"the workload {name} already ran on this cluster, and its keys would collide")
        open_http, clients = self._surroundings.open_load_http, self.driver.clients
        settings = registry.Settings(
            use="test",
            simulated=is_simulated,
            clients=clients,
            open_http=open_http,
            driver=self.driver,
        )
        workload = registry.create(name, settings, rate=rate, **arguments)
        if isinstance(workload, KvWorkload):
            workload.open_fast_http = self.open_fast_http
        if not arguments and isinstance(name, str) and name in registry.names():
            self._fixed_keys.append(name)
        return workload

    def endpoints(self) -> list[Endpoint]:
        """Return the client addresses of each node."""
        return endpoints_of(self)

    def http_url(self, node: int) -> str:
        """Return the base URL, "http://host:port", of a node's HTTP API.

        Args:
            node: The node's id.

        Raises:
            NotSupported: The system has no HTTP API.
        """
        url = self.addresses(node).http
        if url is None:
            raise NotSupported(f"the nodes of {self.system} have no HTTP API; use system builtin or etcd")
        return url

    # -- checking

    def expect_crash(self, *nodes: int) -> None:
        """Declare that nodes may exit by themselves in this test. Otherwise, a crash fails it.

        Args:
            nodes: The nodes' ids. The default is all nodes.
        """
        self.node_checks.expected.update(nodes or self.nodes)

    def unchecked(self, *patterns: str) -> None:
        """Exclude keys or topics from the default checks, because the test also changes them with its own client.

        Args:
            patterns: Their names, in which `*` stands for any text.
        """
        self.records.unchecked += patterns

    def check(self, *names: str | Callable[[Evidence], Any]) -> None:
        """Check everything that was recorded.

        Args:
            names: Names from `seatrial list checkers`, `file.py:Name` references, or functions of the run that yield
                anomalies. By default, every checker that applies runs.

        Raises:
            CheckFailed: A checker found anomalies or could not decide, or a node has crashed and no names are given.
        """
        __tracebackhide__ = True
        if not names:
            self.node_checks.demand_no_crash()
        verdicts = self._judged(*names)
        self.records.verdicts += verdicts
        demand_valid(verdicts)

    def _judged(self, *names: Any) -> list[Verdict]:
        evidence = self.records.evidence(self.nodes, self.assertions())
        if self.records.unchecked and not names:
            is_checked = self.records.is_checked
            topics = {f"{log.topic}/{n}": log.topic for log in self._logs.values() for n in range(log.partitions)}
            history = evidence.history.select(lambda op: op.key is None or is_checked(topics.get(op.key, op.key)))
            evidence = replace(evidence, history=history)
        hosts = {(node, status.group) for node in self.nodes for status in self._last_status.get(node, ())}
        return judge(evidence, names, driver=self.driver, hosts=hosts)

    @contextlib.asynccontextmanager
    async def feed(
        self,
        topic: str | Callable[[int], Any],
        *,
        count: int | None = None,
        rate: float = 100,
        value: Part = "{n}",
        key: Part = None,
        keys: int | None = None,
        headers: Mapping[str, Part] | None = None,
        first: int = 1,
        method: str = "POST",
        rejected: Collection[int] | None = None,
        retries: int = 0,
        acknowledged: Collection[int] = (),
    ) -> AsyncIterator[None]:
        """Send numbered records or requests in the background. Leaving the block waits for all responses.

        Args:
            topic: A Kafka topic, an application's URL, or a function of the request's number. The function rejects a
                request by returning False or raising `Failed`. After any other exception, the outcome is unknown.
            count: How many to send. Without it, requests continue until one that follows the block is acknowledged.
            rate: Records or requests per second.
            value: Text, bytes, or a function of the record's number that returns either. In text, `{n}` is the
                record's number and `{k}` is the number of its key. The same holds for `key` and the header values.
            keys: Use this many keys in turn, `key-0`, `key-1` and so on unless `key` is given. Reordering can only be
                detected if keys repeat.
            first: The number of the first record. It keeps ids unique across several feeds.
            method: The HTTP method. `value` is the body, and `{n}` in the URL is the request's number.
            rejected: The HTTP statuses that promise that a request had no effect. The default is 4xx, except 408.
            retries: How often to repeat a request whose outcome is unknown, which tests idempotency keys.
            acknowledged: The HTTP statuses besides 2xx that mean success, such as 303.
        """
        feed = Feed(topic, count, rate, value, key, keys, headers or {}, first, method, rejected, retries, acknowledged)
        sending = await self.applications.feed(self.bootstrap_servers, feed)
        try:
            yield
            await self.applications.finish(sending)
        finally:
            await self.applications.cancel(sending)

    async def wait_for_records(self, topic: str, more: int = 1, timeout: float = 6 * TIMEOUT_S) -> None:
        """Wait until new records are in a topic, which shows that the application is working.

        Args:
            topic: The topic's name.
            more: The number of new records to wait for.
            timeout: The time limit in seconds.

        Raises:
            WaitTimeout: The records did not arrive in time.
        """
        begun = await retry(lambda: records_in(self.bootstrap_servers, topic))

        async def came() -> bool:
            return await records_in(self.bootstrap_servers, topic) >= begun + more

        await eventually(came, timeout)

    async def wait_for_commits(self, source: str | Collection[str], group: str, timeout: float = 6 * TIMEOUT_S) -> None:
        """Wait until a consumer group has committed past every record of its topics.

        Args:
            source: The topic or topics that the group consumes.
            group: The group's id.
            timeout: The time limit in seconds.

        Raises:
            WaitTimeout: The group did not catch up in time.
        """
        await wait_for_commits(self.bootstrap_servers, as_topics(source), group, timeout)

    async def check_application(
        self,
        source: str | Collection[str] | None = None,
        output: str | Collection[str] | None = None,
        *,
        group: str | None = None,
        id: str | Identify = "value",
        output_id: str | Identify | None = None,
        expect: Expect | None = None,
        results: Results | str | None = None,
        final: Mapping[Any, Any] | None = None,
        final_key: str | Identify = "key",
        final_value: str | Identify = "value",
        exactly_once: bool | None = None,
        settle_s: float = TIMEOUT_S,
        pending: str | Callable[[], Any] | None = None,
        ignore: Collection[str] = (),
    ) -> Verdict:
        """Check the effects of the requests of `feed`, or the outputs of a Kafka application. Heal the cluster first.

        Args:
            source: The input topics. Omit it to check requests, for which only the last arguments apply: `results`,
                `exactly_once`, `settle_s`, `pending` and `ignore`.
            output: The output topics. By default, each input must have an output in any one of them.
            group: The application's consumer group. The check waits until it has committed the whole input.
            id: The part of a record that matches an output to its input: `value`, `key`, `header:NAME`, `json:FIELD`,
                or a function of the record.
            output_id: The part of an output that holds the id, if it differs from `id`.
            expect: The inputs that should have an output: a list of ids, a mapping from output topic to ids, or a
                function of the input record that returns a boolean or the names of output topics.
            results: In place of `output`, the ids that reached a sink outside Kafka, or a function that returns them.
                If `final` is given, this is a mapping from each key to its value in the sink. For requests, it gives
                the request's number for each effect, and may also be a SQL query.
            final: The expected last value of each key, for aggregates and tables. Ids are not compared then.
            final_key: The part of an output to look up in `final`. It takes the same forms as `id`.
            final_value: The part of an output to compare with the value in `final`.
            exactly_once: Whether a second output of one input is an anomaly. The default is True only for requests.
            settle_s: How long to wait without a new output or commit before giving up.
            pending: A query or a function that counts unfinished jobs. At 0 the wait ends, and otherwise the verdict
                is UNKNOWN.
            ignore: Parts of statements whose transactions the faults need not hit, such as a table's name.

        Returns:
            The verdict. Its `stats["not_checked"]` lists the checks that could not be made.

        Raises:
            CheckFailed: The verdict is INVALID or UNKNOWN.
            ValueError: A topic or the group does not exist, or a record has no id.
        """
        __tracebackhide__ = True
        shape = Shape.of(
            source,
            output,
            exactly_once,
            group=group,
            id=id,
            output_id=output_id,
            expect=expect,
            results=results,
            final=final,
            final_key=final_key,
            final_value=final_value,
            settle_s=settle_s,
            pending=pending,
            ignore=ignore,
        )
        verdict = await self.applications.verdict(self.bootstrap_servers, shape)
        self.records.verdicts += [verdict]
        demand_valid([verdict])
        return verdict

    def application(
        self,
        command: str | Sequence[str],
        *,
        name: str | None = None,
        port: int | None = None,
        env: Mapping[str, str] | None = None,
    ) -> AbstractAsyncContextManager[Application]:
        """Run a program with `variables` in its environment during a block, and restart it whenever it exits.

        Args:
            command: A shell command, or a list of arguments.
            name: Its name as the target of `inject("kill", name)` and `inject("pause", name)`, and that of its log
                directory below `applications/`. The default is app, then app2 and so on.
            port: A port to wait for after each start. It is also passed as PORT.
            env: Further environment variables.

        Raises:
            ClusterError: The program does not listen on `port`.
        """
        return self.applications.running(command, name, port, {**self.variables, **(env or {})})

    def inject(
        self,
        fault: Fault | str,
        at: Target | str | int | Collection[int] | Application | None = None,
        **settings: Any,
    ) -> AbstractAsyncContextManager[Injection]:
        name = at if isinstance(at, str) else getattr(at, "name", "")
        if program := self.applications.programs.get(name):
            return program.inject(build_fault(fault, settings).name if isinstance(fault, str) else fault.name)
        return super().inject(fault, name if isinstance(at, Application) else at, **settings)

    async def explore_request(
        self,
        request: str | Callable[[int], Any],
        *,
        results: str | Callable[[], Any] | Sequence[str | Callable[[], Any]] = (),
        check: Callable[[], Any] | None = None,
        login: Callable[[], Any] | None = None,
        spare: Collection[Application] = (),
        pending: str | int | Callable[[], Any] | None = None,
        ignore: Collection[str] = (),
        settle_s: float = TIMEOUT_S,
        faults: Sequence[str] = (),
        budget_s: float = 600,
        **sending: Any,
    ) -> Verdict:
        """Fail each commit of one request in each way, as `seatrial explore --request` does.

        Args:
            request: A URL or a function, as for `feed`.
            results: As for `check_application`, like `pending`, `ignore` and `settle_s`. It may be a list of queries
                and functions, each of which must return the request once. `pending=0` means that there are no jobs.
            check: An invariant. The function reports a violation by a failed assertion, or by returning False.
            login: A function that logs in and returns the session's headers. It runs again after a 401 or 403.
            spare: The programs that kills do not affect, such as the mock of another service.
            faults: The faults to use, such as "drop-response" or "kill-after". The default is all.
            budget_s: The time after which no further experiment starts.
            sending: The arguments `method`, `value`, `headers`, `acknowledged`, `rejected` and `retries` of `feed`.
                `retries` defaults to 5.

        Returns:
            The verdict. Its `stats["notes"]` lists other differences from a request without faults.

        Raises:
            CheckFailed: The verdict is INVALID or UNKNOWN.
            ClusterError: The request does not work without faults.
        """
        __tracebackhide__ = True
        feed = Feed(request, **{"retries": EXPLORING_RETRIES, **sending})
        shape = Shape.of_exploration(results, check=check, pending=pending, ignore=ignore, settle_s=settle_s)
        ways = ways_named(faults)
        explored = await self.applications.explore(feed, shape, ways, budget_s, spared=spare, log_in=login)
        verdict = judge_exploration(explored, self.records.faults)
        self.records.verdicts += [verdict]
        demand_valid([verdict])
        return verdict

    async def episode(self, name: str, faults: str = "kill,isolate", *, check: bool = True) -> None:
        """Run one episode of a generated plan, and return when its faults are healed.

        Running traffic follows the episode's load. For example, it stops before "kill of all nodes at rest".
        Afterwards it checks, as a run does, that the replicas agree and accept writes, and reads the last writes back.

        Args:
            name: The episode's name, such as "kill of the leader", "staged restart" or "storm".
            faults: The faults from which it is composed, as for `--faults`.
            check: Pass False to omit that check, if the test must first help the cluster to recover.

        Raises:
            ValueError: These faults and this cluster have no such episode. The message lists those that they have.
            NotSupported: This cluster does not support one of its faults.
            CheckFailed: The cluster failed that check.
        """
        __tracebackhide__ = True
        seed = self.rng.child(f"episode {len(self.records.faults)}").integer(0, 1 << 32)
        plan = plan_of_episode(name, faults, self, seed)
        async with contextlib.AsyncExitStack() as stack:
            for traffic in self._loads:
                await stack.enter_async_context(traffic._episode(plan.faults[0], is_checked=check))
            await self.run_plan(plan, asyncio.Event())

    async def run_plan(self, plan: FaultPlan, stop: asyncio.Event, spares: Sequence[PlannedFault] = ()) -> None:
        """Inject and record the faults of a plan, which starts now. Setting `stop` ends it early.

        Each of the `spares` follows the plan if no fault of its kind has taken effect.
        """
        now_ns = self.records.now_ns
        began_ns, began = now_ns(), dict[int, FaultEvent]()

        def record(event: FaultEvent) -> None:
            if event.type == "inject":
                began[event.id] = self._faults.inject(event.fault, event.description, event.targets, event.traits)
            elif event.type == "heal":
                self._faults.heal_as(began[event.id], event)
            elif not stop.is_set():
                self._faults.skip(event)

        rng = self.rng.child(f"plan {len(self.records.faults)}")
        self.records.recorder.on_write = self.cues.observe_write
        await run_plan(plan, self._inner, record, now_ns=lambda: now_ns() - began_ns, rng=rng, stop=stop, spares=spares)

    @property
    def url(self) -> str:
        """The connection string for your own clients. A database's address follows its primary through a failover."""
        if not self.variables:
            raise NotSupported(f"the driver of {self.system} declares no `service`; use `addresses(node)`")
        return next(iter(self.variables.values()))

    @property
    def bootstrap_servers(self) -> Servers:
        """The bootstrap list, "host:port,…", for your own Kafka clients."""
        return bootstrap(self.endpoints())

    @property
    def kafka_settings(self) -> dict[str, str]:
        """The settings for your own Kafka clients, under Kafka's names: the servers, TLS files and login."""
        servers = self.bootstrap_servers
        return {"bootstrap.servers": str(servers), **for_librdkafka(servers.login)}

    async def verify(self, timeout: float = 2 * TIMEOUT_S) -> None:
        """Wait for consensus, read every key and log, run `check`, and compare the replicas. Heal the cluster first.

        Args:
            timeout: The time limit in seconds.

        Raises:
            CheckFailed: A verdict is not VALID.
            DeadlineExceeded: The nodes did not converge in time.
            Unavailable: A read did not complete in time.
        """
        await self.wait_for_consensus(timeout)
        for log in self._logs.values():
            await log.read_everywhere(timeout=timeout)
        for key in self.kv.keys:
            await self.kv.get(key, timeout=timeout)
        await self.wait_for_consensus(timeout)
        await self.node_checks.try_hang_ups()
        self.check()
        await converged(
            lambda: self.statuses(digest=True, timeout=DIGEST_TIMEOUT_S),
            timeout,
            expects_digests=self.driver.gives_digests,
        )
        self.check("replica-equality")

    async def settle(self, timeout: float = 2 * TIMEOUT_S) -> None:
        """Heal all faults, wait until all nodes run and every group has a leader, and check the records so far.

        Args:
            timeout: The time limit in seconds.

        Raises:
            CheckFailed: A verdict is INVALID.
            NodeExited: A node exited by itself.
            DeadlineExceeded: The cluster did not recover in time.
        """

        def decide(statuses: StatusByNode) -> bool | None:
            self.node_checks.excuse_expected()
            for exited in self.crashes():
                raise exited
            return not self.driver.tells_leader or is_led(statuses) or None

        decide({})  # Report any crash first, because the nodes are about to be restarted.
        await self.heal_everything(timeout)
        await self.wait_until("leader of every group", timeout, decide)
        bad = [verdict for verdict in self._judged() if verdict.validity is Validity.INVALID]
        self.records.verdicts += bad
        demand_valid(bad)

    # -- node status

    async def wait_for_leader(
        self,
        timeout: float = TIMEOUT_S,
        *,
        among: Collection[int] | None = None,
        other_than: int | Collection[int] | None = None,
        group: str | None = None,
    ) -> int:
        return await super().wait_for_leader(timeout, among=among, other_than=other_than, group=group)

    async def wait_for_consensus(self, timeout: float = TIMEOUT_S) -> None:
        await super().wait_for_consensus(timeout)

    async def heal_everything(self, timeout: float = TIMEOUT_S) -> None:
        await super().heal_everything(timeout)

    @contextlib.asynccontextmanager
    async def watch(self, every: float = 0.05) -> AsyncIterator[None]:
        """Sample every node's status during the block.

        `check` can then verify that each term has one leader and that terms and commit indexes never decrease.

        Args:
            every: The sampling interval in seconds.
        """
        task = asyncio.ensure_future(self._watch(every))
        try:
            yield
        finally:
            await cancel_and_wait([task])
        if not task.cancelled():
            task.result()  # Without the remaining samples, `check` could miss a violation.

    async def _watch(self, every: float) -> None:
        while True:
            await self.statuses()
            await asyncio.sleep(every)

    def leaders_seen(self, group: str | None = None) -> dict[int, set[int]]:
        """List the leaders in the statuses that were recorded so far.

        Args:
            group: The Raft group. None means the system's default group.

        Returns:
            For each term, the nodes that claimed to lead.
        """
        name = group or self.driver.group
        seen: dict[int, set[int]] = {}
        for sample in self.records.statuses:
            if sample.group == name and sample.term is not None:
                leaders = seen.setdefault(sample.term, set())
                if sample.role == "leader":
                    leaders.add(sample.node)
        return dict(sorted(seen.items()))

    async def sample_statuses(self) -> None:
        """Record every node's current status and the recent messages between nodes."""
        await self.statuses()
        await self.record_messages()

    async def record_messages(self) -> None:
        """Record the recent messages between nodes."""
        since = self.records.recorder.since_begin_ns
        # An error is harmless, because the messages are only used for a diagram.
        with contextlib.suppress(ClusterError):
            self.records.messages += [
                MessageSeen(
                    time_ns=since(one.sent_us),
                    source=one.source,
                    target=one.target,
                    arrived_ns=None if one.arrived_us is None else since(one.arrived_us),
                    bytes=one.bytes,
                )
                for one in await self.sent_messages()
            ]

    def last_state(self) -> dict[int, str]:
        """Describe each node's process and its last reported status of each group, without querying it."""
        return {
            node: "; ".join([self._seen(node), *(s.describe() for s in self._last_status.get(node, ()))])
            for node in self.nodes
        }

    def log_tail(self, node: int, lines: int = LOG_LINES) -> str:
        """Return the last lines of the node's log.

        Args:
            node: The node's id.
            lines: The maximum number of lines.
        """
        return self._surroundings.log_tail(node, lines)

    async def close(self) -> None:
        """Close the test's clients."""
        await self.commits.end()
        await self.applications.cancel()
        await self.kv.close()
        await self.members.close()
        for log in self._logs.values():
            await log.close()
