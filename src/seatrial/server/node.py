"""Assemble a complete node from its storage, transport, Raft groups, Kafka listener and HTTP API.

Invariant: this module does not use the operating system directly. The clock, randomness, files, event loop and sockets
are passed in, so that the simulator runs exactly the same node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from seatrial.env import Clock, Files, Rng
from seatrial.server.broker import Broker, group_settings, role_name
from seatrial.server.config import ServerConfig
from seatrial.server.data_dir import start_directory
from seatrial.server.disk_latency import TimedFiles
from seatrial.server.errors import Removed, StartError
from seatrial.server.http.connections import HttpConnections, HttpLimits
from seatrial.server.journal_file import JournalFile
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.backend import BrokerSettings
from seatrial.server.kafka.dispatch import Dispatcher
from seatrial.server.kafka.journal import Journal
from seatrial.server.members.join import join
from seatrial.server.members.local_status import Standing
from seatrial.server.members.peer_hello import INTRODUCTIONS, PeerHello
from seatrial.server.net.connection_limits import ConnectionLimits
from seatrial.server.net.kafka_listener import KafkaListener, ListenerLimits
from seatrial.server.partitions.cleaner import Compacting
from seatrial.server.partitions.retention import Retaining
from seatrial.server.raft.config import RaftConfig
from seatrial.server.raft.ids import GroupId, Index
from seatrial.server.replication.disk_pressure import DiskPressure
from seatrial.server.replication.disk_space import DiskSpace
from seatrial.server.replication.multiraft import MultiRaft
from seatrial.server.replication.replica import Replica
from seatrial.server.security.exposure import open_doors
from seatrial.server.storage.errors import DamagedLog, DataDirectoryInUse, DiskFull, StorageError, WrongDataDirectory
from seatrial.server.storage.scrubber import Scrubber
from seatrial.server.storage.segment_storage import SegmentStorage
from seatrial.server.sweep import Sweep
from seatrial.server.transport.limits import Limits
from seatrial.server.transport.node_transport import NodeTransport
from seatrial.server.transport.wire import Wire
from seatrial.server.transport_factory import chosen_wire

if TYPE_CHECKING:
    from seatrial.server.http.test_hooks import TestHooks
    from seatrial.server.security.clients import ClientSecurity

Listen = Callable[..., Awaitable[asyncio.Server]]  # the loop's `create_server`
HAND_OVER_S: Final = 2.0  # the part of the shutdown time spent on transferring leadership
# One segment may be open per this many file descriptors; the rest serve clients, peers and writes.
FILES_A_SEGMENT: Final = 8
SAMPLE_S: Final = 0.5  # the interval of lag samples and peer greetings
STORAGE_STATUS: Final[tuple[tuple[type[BaseException], int], ...]] = (
    (WrongDataDirectory, 11),
    (DataDirectoryInUse, 12),
    (DamagedLog, 13),
    (DiskFull, 14),
    (StorageError, 15),
    (OSError, 15),
)


def start_error(error: BaseException) -> StartError:
    """Wrap an error in a StartError with the matching exit status (`process.EXIT_STATUS`)."""
    for kind, status in STORAGE_STATUS:
        if isinstance(error, kind):
            return StartError(status, str(error))
    bug = StartError(1, f"internal error: {error!r}; please report it with the traceback")
    bug.__cause__ = error
    return bug


class Node:
    """A node that can be started once and stopped once."""

    def __init__(
        self,
        config: ServerConfig,
        clock: Clock,
        rng: Rng,
        files: Files,
        loop: asyncio.AbstractEventLoop,
        *,
        logger: Logger,
        listen: Listen,
        on_fatal: Callable[[StartError], None],
        transport_listen: Any,
        free_bytes: Callable[[], int] | None,
    ) -> None:
        self.config = config
        self.logger = logger
        self._clock = clock
        self._loop = loop
        self._listen = listen
        self._on_fatal = on_fatal
        self._tasks: list[asyncio.Task[None]] = []
        self._admin: Any = None
        wire, self._security = chosen_wire(config, files), self._client_security(files)
        self.files = TimedFiles(files, clock)
        storage = self._open_storage()
        # The storage has now locked the directory and verified its owner.
        self.directory = start_directory(
            files, config.data_dir, rng.child("directory"), clock, joins=config.join is not None
        )
        self.transport = transport = self._make_transport(wire, transport_listen, rng.child("transport"))
        raft = RaftConfig(
            node_id=config.node_id,
            heartbeat_us=config.heartbeat_ms * 1000,
            election_timeout_us=config.election_timeout_ms * 1000,
            lease_reads=config.lease_reads,
            unsafe=config.unsafe & {"forget-vote"},
        )
        self.multiraft = MultiRaft(
            loop=loop,
            clock=clock,
            rng=rng.child("multiraft"),
            storage=storage,
            transport=transport,
            raft=raft,
            on_fatal=lambda error: self._on_fatal(start_error(error)),
            on_role_change=lambda replica: self.broker.role_changed(replica),
            on_configuration_change=lambda replica: self.broker.configuration_changed(replica),
            room=(room := self._make_room(free_bytes, storage)),
        )
        self.room = room
        self.broker = Broker(
            config,
            self.directory,
            self.multiraft,
            clock,
            rng.child("broker"),
            logger,
            nodes_changed=lambda: self.standing.nodes_changed(),
            refusal=room.refusal,
        )
        self.standing = Standing(
            config, self.directory, transport, self.broker, loop, on_fatal=on_fatal, on_removed=self._leave
        )
        self.introductions = self._make_introductions()
        self.multiraft.listeners[INTRODUCTIONS] = self.introductions.receive
        self.hooks = self._test_hooks() if config.test_hooks else None
        settings = broker_settings(config, self._test_journal())
        self.listener = KafkaListener(self._dispatcher(settings), listener_limits(config), logger, loop)
        self.http = HttpConnections(http_limits(config), logger, loop.time)
        self.retaining, self.compacting = self._make_retaining(settings), self._make_compacting(settings)

    def _client_security(self, files: Files) -> ClientSecurity | None:
        config = self.config
        has_tls = config.kafka_tls_cert or config.http_tls_cert
        if not (has_tls or config.kafka_sasl or config.users_file or config.acls or config.http_users):
            return None
        from seatrial.server.security.clients import ClientSecurity  # imported only if needed, to keep startup fast

        return ClientSecurity(config, files, self.logger, lambda: self.broker.metadata)

    def _make_room(self, free_bytes: Callable[[], int] | None, storage: SegmentStorage) -> DiskPressure:
        now_us, disk = self._clock.now_us, None
        if free_bytes is not None:
            disk = DiskSpace(
                lambda: free_bytes() - storage.unwritten_bytes, self.config.disk_reserve_bytes, now_us, self.logger
            )
        return DiskPressure(self.config.node_id, disk, now_us)

    def _make_retaining(self, settings: BrokerSettings) -> Retaining:
        return Retaining(
            Sweep(self.broker.partitions).some,
            self.broker.metadata,
            settings,
            self.config.node_id,
            self._loop,
            self.logger,
            wall_ms=self._clock.wall_ms,
        )

    def _make_compacting(self, settings: BrokerSettings) -> Compacting:
        return Compacting(
            Sweep(self.broker.partitions).some,
            self.broker.metadata,
            settings,
            self.config.node_id,
            self._loop,
            self.logger,
            wall_ms=self._clock.wall_ms,
            new_worker=lambda: self.files.worker("compaction"),
            may_compact=self.broker.may_compact,
        )

    def _make_introductions(self) -> PeerHello:
        return PeerHello(
            self.config.node_id,
            self.transport,
            self.broker.metadata,
            self._clock.now_us,
            self.standing.add_peer,
            led=self.broker.groups.led_unknown_to_others,
            leads=self.broker.groups.heard_of_leader,
            elsewhere=self.broker.elsewhere,
            disk=self.room.told_to_peers,
            greeted=self.multiraft.greeted,
            replicas_max=self.broker.replicas_max,
            knowing=self.broker.knowing,
        )

    def _make_transport(self, wire: Wire, listen: Any, rng: Rng) -> NodeTransport:
        return NodeTransport(
            self.config.node_id,
            self.config.cluster_id,
            wire,
            listen=listen,
            peers=self.config.peers,
            clock=self._clock,
            rng=rng,
            limits=Limits(
                connections_max=self.config.raft_max_connections,
                frame_s_max=self.config.request_arrival_max_ms / 1000,
            ),
            report=lambda text: self.logger.warning("transport", message=text),
            directory=self.directory.number,
            on_rejected=lambda peer, rejected: self.standing.rejected(peer, rejected),
            on_stranger=lambda node: self.introductions.stranger(node),
        )

    def _open_storage(self) -> SegmentStorage:
        config = self.config
        storage = SegmentStorage(
            self.files,
            config.data_dir,
            durability=config.durability,
            segment_bytes=config.segment_bytes,
            node_id=config.node_id,
            cluster_id=config.cluster_id,
            on_fatal=lambda error: self._on_fatal(start_error(error)),
            report=lambda text: self.logger.warning("storage", message=text),
            now_us=self._clock.now_us,
            open_max=config.open_files // FILES_A_SEGMENT or 1_024,  # 1,024 if the file limit is unknown
        )
        self.scrubber = Scrubber(self.files, storage.open_groups, self._found_damaged)
        self.damaged_entries: list[dict[str, Any]] = []  # found by the scrubber
        return storage

    async def start(self) -> None:
        """Open the groups and start serving. This returns once connections are accepted, possibly with no leader.

        Raises:
            StartError: The data directory or an address cannot be used.
        """
        if self.config.unsafe:
            switches = ", ".join(sorted(self.config.unsafe))
            self.logger.warning(
                "UNSAFE", switches=switches, message="deliberate bugs are enabled: this node WILL lose data"
            )
        if self.hooks is not None:
            self.logger.warning(
                "TEST_HOOKS",
                message=(
                    "test hooks are enabled: this node's messages can be dropped, delayed and forged over HTTP; "
                    "never use it for real data"
                ),
            )
        for door in open_doors(self.config):
            self.logger.warning("OPEN_TO_ANYBODY", message=door)
        try:
            self.broker.start()
        except (StorageError, OSError) as error:
            raise start_error(error) from error
        try:
            await self.multiraft.start()
            self.listener.beside += [self.http.check_timeouts, self.room.poll, self.multiraft.hand_over_for_room]
            secured = {} if self._security is None else self._security.guard(self.listener)
            await self.listener.start(self.config.kafka_addr, partial(self._listen, **secured))
            await self._start_admin()
        except OSError as error:
            raise StartError(10, f"cannot listen for connections: {error}") from error
        self._spawn(self._register())
        self._spawn(self._sample_lag())
        self._spawn(self.broker.membership.run())
        self._spawn(self.broker.groups.run())
        self._spawn(self.retaining.run())
        self._spawn(self.compacting.run())
        self._spawn(self.scrubber.run())

    def _found_damaged(self, group: GroupId, index: Index, path: str) -> None:
        replica = self.multiraft.replicas.get(group)
        found = {"group": replica.name if replica else str(group), "index": index, "file": path}
        self.damaged_entries.append(found)
        self.logger.error("entry_damaged", **found)

    async def _start_admin(self) -> None:
        # Imported here so that the 40 ms import overlaps with connecting to the peers.
        from seatrial.server.http.api import AdminApi, AdminServer
        from seatrial.server.http.members_api import MembersApi

        api = AdminApi(
            self,
            self.logger,
            self.config.http_token,
            MembersApi(self.broker),
            warnings=open_doors(self.config),
            on_loopback=self.config.http_addr.is_loopback,
            known_callers=self._security.known_callers if self._security and self.config.http_users else None,
        )
        self._admin = AdminServer(api, self.logger, self.http)
        secured = {} if self._security is None else self._security.http_listening
        await self._admin.start(self.config.http_addr, partial(self._listen, **secured))

    def _spawn(self, work: Any) -> None:
        self._tasks.append(self._loop.create_task(work))

    async def _register(self) -> None:
        try:
            if self.directory.joined:
                await join(
                    self.config,
                    self.directory,
                    self.logger,
                    is_member=self.standing.is_member,
                    changed=self.broker.metadata_replica.changed,
                    add_peer=self.standing.add_peer,
                )
            await self.broker.register()
        except StartError as error:
            self._on_fatal(error)
            return
        except Removed as error:
            self.standing.leave(str(error))
            return
        self.logger.info("ready", incarnation=self.directory.incarnation, controller=self.broker.controller_id)

    def _leave(self, reason: str) -> None:
        """Stop all Raft groups and the Kafka listener, because this node was removed from the cluster.

        The HTTP API stays up, and stored data is kept.
        """
        self.logger.error("removed", reason=reason)
        self.broker.close()
        for group in list(self.multiraft.replicas):
            self.multiraft.close_group(group)
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()
        self._spawn(self.listener.close())

    async def _sample_lag(self) -> None:
        while True:
            self.broker.hosting.sample_lag(self.multiraft.now_us())
            self.introductions.greet()
            await asyncio.sleep(SAMPLE_S)

    async def stop(self) -> None:
        """Transfer leadership, finish queued disk writes and close everything."""
        await self.broker.hand_over(HAND_OVER_S)
        self.broker.close()
        for task in self._tasks:
            task.cancel()
        self.compacting.close()
        self.scrubber.close()
        if self.standing.removed is None:
            await self.listener.close()
        if self._admin is not None:
            await self._admin.close()
        await self.multiraft.close()
        if self._security is not None:
            self._security.users.close()

    # ---- status for the HTTP API -----------------------------------------------------------------------------------

    @property
    def key_value(self) -> Any:
        return self.broker.key_value

    def info(self) -> dict[str, Any]:
        broker = self.broker
        metadata = self.group_info(broker.metadata_replica)
        return {
            "node_id": self.config.node_id,
            "cluster_id": self.config.cluster_id,
            "incarnation": self.directory.incarnation,
            "removed": self.standing.removed,
            "is_leader": broker.metadata_replica.node.is_leader,
            **{k: metadata[k] for k in ("leader_id", "term", "role", "commit_index", "last_applied", "last_index")},
            "groups": self.groups_info(),
            "refused_groups": broker.refused_groups,
            "damaged_entries": self.damaged_entries,
            "disk": self.room.to_json(),
            "role_changes": list(broker.role_changes),
            "unsafe": sorted(self.config.unsafe),
            "test_hooks": self.config.test_hooks,
        }

    def groups_info(self) -> list[dict[str, Any]]:
        """Return the status of every group with a local replica."""
        replicas = self.multiraft.replicas
        return [self.group_info(replicas[group]) for group in sorted(replicas)]

    def group_info(self, replica: Replica) -> dict[str, Any]:
        node, storage = replica.node, replica.storage
        term, commit_index = replica.durable_position()  # omit unsaved state, which a crash could roll back
        return {
            "group": replica.name,
            "role": role_name(replica),
            "term": term,
            "leader_id": node.leader,
            "commit_index": commit_index,
            "last_applied": replica.last_applied,
            "last_index": node.last_index,  # from the Raft core, so it includes unsaved entries
            "first_index": storage.first_index,
            "digest": replica.machine.digest,
            "voters": list(node.configuration.voters),
            "voters_outgoing": list(node.configuration.voters_outgoing),
            "learners": list(node.configuration.learners),
        }

    def leader_of(self, name: str) -> int | None:
        replica = self.replica_named(name)
        return None if replica is None else replica.node.leader

    def replica_named(self, name: str) -> Replica | None:
        return next((r for r in self.multiraft.replicas.values() if r.name == name), None)

    def _dispatcher(self, settings: BrokerSettings) -> Dispatcher:
        return Dispatcher(self.broker, settings, () if self.hooks is None else self.hooks.request_faults)

    def _test_journal(self) -> Journal | None:
        path = self.config.test_journal
        return Journal(JournalFile(path, self.logger).write) if path else None

    def _test_hooks(self) -> TestHooks:
        from seatrial.server.http.test_hooks import TestHooks  # imported only if needed, to keep startup fast

        return TestHooks(self.transport.filters, self.config.node_id, self._group_named, self.logger)

    def _group_named(self, name: str) -> GroupId | None:
        replica = self.replica_named(name)
        return None if replica is None else replica.group

    def is_ready(self) -> str | None:
        outside = self.standing.why_outside()
        if outside is not None:
            return outside
        if self.broker.metadata_replica.node.leader is None:
            return "the metadata group has no leader yet"
        if not self.broker.registered.is_set():
            return "this node is not registered yet"
        return None

    def metrics_text(self) -> bytes:
        from seatrial.server.metrics import metrics_text  # imported on the first scrape, because it takes 30 ms

        return metrics_text(self)


def listener_limits(config: ServerConfig) -> ListenerLimits:
    return ListenerLimits(
        frame_bytes=config.max_request_bytes,
        connections=config.max_connections,
        patience=ConnectionLimits(
            idle_s=config.connections_max_idle_ms / 1000, frame_s=config.request_arrival_max_ms / 1000
        ),
    )


def http_limits(config: ServerConfig) -> HttpLimits:
    limits = HttpLimits(connections=config.http_max_connections)
    patience = replace(
        limits.patience, idle_s=config.connections_max_idle_ms / 1000, frame_s=config.request_arrival_max_ms / 1000
    )
    return replace(limits, patience=patience)


def broker_settings(config: ServerConfig, journal: Journal | None = None) -> BrokerSettings:
    factor = config.default_replication_factor
    return BrokerSettings(
        auto_create_topics=config.auto_create_topics,
        default_partitions=config.num_partitions,
        retention_check_s=config.log_retention_check_interval_ms / 1000,
        # A joining node does not know the cluster size, so it uses the default unchanged.
        default_replication_factor=min(factor, len(config.voters)) if config.voters else factor,
        max_message_bytes=config.max_message_bytes,
        fetch_from_followers=config.fetch_from_followers,
        syncs=config.durability == "fsync",
        follower_staleness_max_ms=config.follower_staleness_max_ms,
        spread_readers=config.replica_selector == "load",
        groups=group_settings(config),
        security_protocol=("SASL_" if config.kafka_sasl else "") + ("SSL" if config.kafka_tls_cert else "PLAINTEXT"),
        listens_at=str(config.kafka_addr),
        has_acls=config.acls,
        journal=journal,
    )


def build_node(
    config: ServerConfig,
    clock: Clock,
    rng: Rng,
    files: Files,
    loop: asyncio.AbstractEventLoop,
    *,
    logger: Logger,
    listen: Listen | None = None,
    on_fatal: Callable[[StartError], None],
    sockets: Mapping[str, Any] | None = None,
    free_bytes: Callable[[], int] | None = None,
) -> Node:
    """Build a node that uses the given clock, randomness, file system and event loop.

    Args:
        listen: Replaces the loop's `create_server`. Pass it only if the listening sockets are already bound.
        sockets: Holds the Raft socket under the key "raft". Pass it only if that socket is already bound.
        free_bytes: Returns the free space on the data directory's disk. Pass None if the disk has no size limit.

    Raises:
        StartError: The data directory belongs to another node or cluster, or is in use, damaged or unwritable.
    """

    async def create(factory: Callable[[], Any], host: str, port: int, **tls: Any) -> asyncio.Server:
        return await loop.create_server(factory, host, port, **tls)

    try:
        return Node(
            config,
            clock,
            rng,
            files,
            loop,
            logger=logger,
            listen=listen or create,
            on_fatal=on_fatal,
            transport_listen=(sockets or {}).get("raft", str(config.raft_addr)),
            free_bytes=free_bytes,
        )
    except (StorageError, OSError) as error:
        raise start_error(error) from error
