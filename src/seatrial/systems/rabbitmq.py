"""RabbitMQ with quorum queues, whose packages are fetched from Debian or conda-forge: `pip install aio-pika`.

seatrial run --system rabbitmq --faults kill,partition
"""

import asyncio
import re
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from typing import Any

import aio_pika
from aio_pika.exceptions import PublishError

from seatrial.api import Address, Client, Driver, Failed, Node, NotReady, Service, Status, password, password_file
from seatrial.systems.documented import POWER, lost_in
from seatrial.systems.versions import is_before, too_old

# These releases avoid a race in peer discovery by a random delay, which is by default up to a minute.
BEFORE_3_9 = {f"cluster_formation.randomized_startup_delay_range.{end}": s for end, s in (("min", 0), ("max", 10))}
ERLANG = (
    *("asn1", "base", "crypto", "eldap", "inets", "mnesia", "os-mon", "parsetools", "public-key", "runtime-tools"),
    *("ssl", "syntax-tools", "tools", "xmerl"),
)
QUEUE = "main"
HEARTBEAT_S = 2  # After two missed heartbeats, the broker requeues a client's unacknowledged messages.
# $0 is the script rabbitmq-server. Debian and Fedora keep the server in a directory below that script's installation.
ENTER = """
RABBITMQ_HOME=$(dirname "$(dirname "$(readlink -f "$(command -v "$0")")")")
for inner in "$RABBITMQ_HOME"/lib/rabbitmq_server-* "$RABBITMQ_HOME"/lib/rabbitmq/lib/rabbitmq_server-*; do
    if [ -d "$inner" ]; then RABBITMQ_HOME=$inner; fi
done
"""
VERSION = ENTER + """sed -n 's/.*{vsn, *"\\([^"]*\\)".*/\\1/p' "$RABBITMQ_HOME"/plugins/rabbit-[0-9]*/ebin/rabbit.app"""
START = f"""{ENTER}
erlang=$(dirname "$(dirname "$(readlink -f "$(command -v erl)")")")
export EMU=beam PROGNAME=erl ROOTDIR="$erlang" BINDIR="$(echo "$erlang"/erts-*/bin)"
export PATH="$BINDIR:$PATH" RABBITMQ_HOME ERL_LIBS="$RABBITMQ_HOME/plugins"
exec erlexec "$@"
"""
# In rabbitmq.conf, the password would be part of the data directory.
SET_PASSWORD = (
    'application:set_env(rabbit, default_pass, list_to_binary(os:getenv("GUEST_PASSWORD")), [{persistent, true}]).'
)
# Each node answers one line per connection about its replica of the queue. A command-line tool would start a whole
# Erlang VM for each request.
CONTROL = """spawn(fun() ->
    {ok, Here} = gen_tcp:listen(PORT, [{ip, {IP}}, {reuseaddr, true}, {active, false}, {packet, line}]),
    Queue = {'%2F_main', node()},
    Perform = fun
        (["status"]) ->
            true = is_pid(whereis('%2F_main')),
            {ok, {{Applied, _}, 0}, Leader} = ra:local_query(Queue, fun(_) -> 0 end, 400),
            io_lib:format("~p ~p", [Applied, Leader]);
        (["reclaim-memory"]) -> ok = rabbit_quorum_queue:reclaim_memory(<<"/">>, <<"main">>), "";
        (["transfer", Name]) -> ok = ra:transfer_leadership(Queue, {'%2F_main', list_to_atom(Name)}), "";
        (["delete-member", Name]) ->
            ok = rabbit_quorum_queue:delete_member(<<"/">>, <<"main">>, list_to_atom(Name)), "";
        (["forget", Name]) ->
            Node = list_to_atom(Name),
            rpc:call(Node, rabbit, stop, [], 5000),
            [_ | _] = Members = rabbit_nodes:list_members(),
            [ok = rabbit_db_cluster:forget_member(Node, false) || lists:member(Node, Members)], "";
        (["add-member"]) ->
            register(only_one_addition, self()),
            ok = rabbit_quorum_queue:add_member(<<"/">>, <<"main">>, node(), promotable, 20000), ""
    end,
    Answer = fun(Socket) ->
        Response = try
            {ok, Line} = gen_tcp:recv(Socket, 0, 5000),
            ["ok ", Perform(string:lexemes(Line, " \\n"))]
        catch _:Reason -> io_lib:format("~W", [Reason, 8]) end,
        gen_tcp:send(Socket, Response),
        gen_tcp:close(Socket)
    end,
    Serve = fun Serve() ->
        case gen_tcp:accept(Here) of
            {ok, Socket} -> spawn(fun() -> Answer(Socket) end);
            {error, _} -> timer:sleep(100)
        end,
        Serve()
    end,
    Serve()
end)."""


class Queue(Client):
    """The client for the workload `queue`. It uses a quorum queue and publisher confirms."""

    timeout = 30
    any_node = True  # Every node forwards to the leader.

    async def open(self) -> None:
        self.connection = await aio_pika.connect(url_of(self.node), timeout=2)
        self.channel = await self.connection.channel(on_return_raises=True)
        self.queue = await self.channel.get_queue(QUEUE, ensure=False)

    async def enqueue(self, key: str, value: int) -> None:
        message = aio_pika.Message(str(value).encode(), delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
        try:
            await self.channel.default_exchange.publish(message, QUEUE, timeout=2)
        except PublishError as error:  # The message was returned as unroutable.
            raise Failed(repr(error)) from error

    async def dequeue(self, key: str) -> Any:
        message = await self.get()
        if message is None:
            return None
        await message.ack()
        return int(message.body)

    async def drain(self, key: str) -> Any:
        """Take messages until the queue stays empty for longer than a disconnected client can hold on to a message."""
        taken, last, loop = [], None, asyncio.get_running_loop()
        quiet_since = loop.time()
        while loop.time() < quiet_since + 2.5 * HEARTBEAT_S:
            message = await self.get()
            if message is None:
                await asyncio.sleep(0.1)
            else:
                taken.append(int(message.body))
                last, quiet_since = message, loop.time()
        if last is not None:
            await last.ack(multiple=True)
        return taken

    async def get(self) -> Any:
        """Take a message without acknowledging it.

        After an error, the connection is closed, which requeues the message.
        """
        try:
            return await self.queue.get(fail=False, timeout=2)
        except Exception as error:
            raise Failed(repr(error), reconnect=True) from error

    async def close(self) -> None:
        await self.connection.close()


class RabbitMq(Driver):
    """RabbitMQ with quorum queues (Debian's version); options: queue_type, wal_sync_method, and rabbitmq.conf."""

    program = "rabbitmq-server"
    version_command = ("sh", "-c", VERSION, program)
    ports = {"peer": 25672, "client": 5672, "leader": 25673}
    service = Service("client", {"AMQP_URL": "amqp://guest:{password}@{primary}/"})
    failover_time = 6
    client_ports = ("client", "leader")
    links = "per_destination"  # Erlang addresses a node by host, so all nodes share one port number.
    clients = {"queue": Queue}
    start_timeout = 120
    rolls_back = True  # A queue's process can restart within its node, and then applies its log again.
    restart_after_disk_errors = True  # After a failed log write, the queue's replica stays down.
    restart_needs_all_nodes = True  # After all nodes have crashed, Mnesia waits for each of them.
    removed_nodes = "stopped"
    members_min = sys.maxsize  # Lasting removals are untested with this driver.
    explore_options = {"raft.wal_max_size_bytes": 10_000, "raft.segment_max_entries": 16}
    tunables = {"raft.wal_max_size_bytes": (None, 200_000), "raft.segment_max_entries": (None, 256)}

    def __init__(self, version: str | None = None, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(version, options)
        self.maintenance = () if self.is_classic() else ("reclaim-memory",)
        if self.is_classic():
            self.majority_serves = False

    def implements(self, method: str) -> bool:
        if method in ("remove_member", "add_member"):
            # Before 4.2, Mnesia stores the members by default, and stays split after a network partition.
            return not self.is_classic() and min(release_of(self), release_of(self.older_build or self)) >= [4, 2]
        return super().implements(method) and not (method == "transfer_leadership" and self.is_classic())

    def unavailable(self) -> str | None:
        return too_old(self, "RabbitMQ", self.version, "3.8", "it has no quorum queues")

    def packages(self) -> dict[str, Any]:
        debian, conda = {f"erlang-{part}": "erl" for part in ERLANG}, {"erlang": "erl"}
        if self.is_user_build:
            return {"debian": debian, "conda": conda}
        if self.version:
            return {"conda": {f"rabbitmq-server={self.version}": "rabbitmq-server"}}
        server = {"rabbitmq-server": "rabbitmq-server"}
        return {"debian": server | debian, "conda": server | conda}

    def configure(self, node: Node) -> None:
        settings = {
            "listeners.tcp.1": node.address("client"),
            "loopback_users.guest": "false",
            "log.console": "true",
            **(BEFORE_3_9 if is_before(self.version, "3.9") else {"log.console.use_colors": "off"}),
            "log.file": "false",
            "cluster_formation.peer_discovery_backend": "classic_config",
            **{f"cluster_formation.classic_config.nodes.{id}": f"rabbit@n{id}" for id in node.peers},
            # Before 3.13, the first node holds the discovery lock while it retries, and the other nodes wait for it.
            "cluster_formation.discovery_retry_limit": 100 if release_of(self) >= [3, 13] else 3,
            "cluster_formation.discovery_retry_interval": 200,
            **{name: value for name, value in self.options.items() if name not in ("queue_type", "wal_sync_method")},
        }
        (node.directory / "rabbitmq.conf").write_text(
            "".join(f"{name} = {value}\n" for name, value in settings.items())
        )
        hosts = "".join(f'{{host, {{{comma(at)}}}, ["n{id}"]}}.\n' for id, at in node.peers.items())
        (node.directory / "hosts").write_text(f"{hosts}{{lookup, [file]}}.\n")

    def environment(self, node: Node) -> dict[str, str]:
        variables = {
            "HOME": password_file(".erlang.cookie").parent,  # Anyone who has the cookie can run code.
            "GUEST_PASSWORD": password(),
            "RABBITMQ_NODENAME": f"rabbit@n{node.id}",
            "RABBITMQ_MNESIA_BASE": node.directory / "mnesia",
            "RABBITMQ_LOG_BASE": node.directory / "log",
            "RABBITMQ_CONFIG_FILE": node.directory / "rabbitmq.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": node.directory / "plugins",
            "RABBITMQ_CONF_ENV_FILE": "/dev/null",
        }
        return {name: str(value) for name, value in variables.items()}

    def start(self, node: Node) -> list[object]:
        peer, leader = node.address("peer"), node.address("leader")
        return [
            *("sh", "-c", START, self.program, "-noinput", "-boot", "start_sasl", "+W", "w"),
            # No busy waiting, since several nodes share this host.
            *("+S", "1:1", "+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none"),
            *("-sname", f"rabbit@n{node.id}"),
            *("-start_epmd", "false", "-erl_epmd_port", peer.port),  # the port is known, so epmd is not needed
            # From 3.13 on, peer discovery starts a temporary VM, which inherits this variable.
            *("-env", "ERL_AFLAGS", f"+S 1:1 -start_epmd false -erl_epmd_port {peer.port} -dist_listen false"),
            *("-kernel", "inetrc", f'"{node.directory / "hosts"}"', "inet_dist_use_interface", f"{{{comma(peer)}}}"),
            *("inet_dist_listen_min", peer.port, "inet_dist_listen_max", peer.port),
            *("net_ticktime", 4, "prevent_overlapping_partitions", "false", "-aten", "poll_interval", 1000),
            # The option can also be "none".
            *("-ra", "wal_sync_method", self.options.get("wal_sync_method", "datasync")),
            *("-syslog", "logger", "[]", "-syslog", "syslog_error_logger", "false"),
            *("-eval", SET_PASSWORD, "-s", "rabbit", "boot"),
            *("-eval", CONTROL.replace("PORT", str(leader.port)).replace("IP", comma(leader))),
        ]

    async def ready(self, node: Node) -> None:
        """Check that the node's ports are open.

        It opens its peer port first, and its client port once it has caught up.
        """
        await connected(node.address("peer"))
        try:
            await connected(node.address("client"))
        except OSError as error:
            raise NotReady("the node is waiting for its peers") from error

    async def form(self, nodes: Sequence[Node]) -> None:
        """Declare the queue once all nodes are available to host it."""
        async with await aio_pika.connect(url_of(nodes[0]), timeout=2) as connection:
            kind = {"x-queue-type": "quorum", "x-quorum-initial-group-size": len(nodes)}
            kind["x-delivery-limit"] = 2**31 - 1  # RabbitMQ 4 would otherwise drop a message after 20 redeliveries.
            kind = {} if self.is_classic() else kind
            await (await connection.channel()).declare_queue(QUEUE, durable=True, arguments=kind, timeout=10)

    def is_classic(self) -> bool:
        """Return whether the option queue_type selects a classic queue, which only node 1 stores."""
        if (queue_type := self.options.get("queue_type", "quorum")) not in ("quorum", "classic"):
            raise ValueError(f"queue_type={queue_type} is not valid; choose from quorum, classic")
        return bool(queue_type == "classic")

    async def status(self, node: Node) -> Status:
        """Return the applied index of this node's replica of the queue, and the leader that it follows."""
        if self.is_classic():
            await connected(node.address("client"))
            return Status(leader=1)
        # Example response: 17 {'%2F_main',rabbit@n2}
        applied, _, leader = (await ask_replica(node, "status")).partition(" ")
        return Status(leader=int(leader.split("@n")[1].rstrip("}")) if "@n" in leader else None, applied=int(applied))

    async def maintain(self, operation: str, node: Node) -> None:
        """Do what `rabbitmq-queues reclaim_quorum_memory` does: start a new WAL, and move the old one to segments."""
        await ask_replica(node, operation)

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await ask_replica(leader, f"transfer rabbit@n{successor.id}")

    async def remove_member(self, node: Node, leader: Node) -> None:
        """Do what the commands `delete_member`, `stop_app` and `forget_cluster_node` do."""
        await ask_replica(leader, f"delete-member rabbit@n{node.id}")
        if node.id == leader.id:
            raise NotReady("the node has left the queue, but only another node can forget it")
        await ask_replica(leader, f"forget rabbit@n{node.id}")

    async def add_member(self, node: Node, leader: Node) -> None:
        """Give the node a replica of the queue, once its peer discovery has joined it to the cluster."""
        await ask_replica(node, "add-member")
        await self.status(node)

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        if self.options.get("wal_sync_method") == "none" and lost_in(POWER, anomaly, faults):
            return "with wal_sync_method=none, Ra confirms entries that it has not synced"
        return None


def release_of(driver: Driver) -> list[int]:
    """Return the numbers of the requested version. There are none for the default version or the user's build."""
    return [int(number) for number in re.findall(r"\d+", driver.version or "")]


def url_of(node: Node) -> str:
    return f"amqp://guest:{password()}@{node.address('client')}/?heartbeat={HEARTBEAT_S}"


async def ask_replica(node: Node, request: str) -> str:
    """Send a request to `CONTROL`, and return its result. Raises ConnectionError if it has failed."""
    reader, writer = await asyncio.open_connection(*node.address("leader"))
    with closing(writer):
        writer.write(f"{request}\n".encode())
        response = (await reader.read()).decode()
    if not response.startswith("ok "):
        raise ConnectionError(f"the node's replica of the queue is down or has refused '{request}': {response}")
    return response.removeprefix("ok ")


async def connected(address: Address) -> Any:
    _, writer = await asyncio.open_connection(*address)
    writer.close()


def comma(address: Address) -> str:
    return address.host.replace(".", ",")
