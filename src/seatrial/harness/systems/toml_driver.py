"""The driver for any system described by a TOML file with its command line, ports and status endpoints.

These placeholders are filled in: {node}, {data_dir}, {peers}, {here} (the file's directory) and {advertised_address}
(where the other nodes reach this one). Each port, such as `peer`, also provides {peer_address} ("host:port"),
{peer_host} and {peer_port}. If the nodes communicate over a second port too, such as `gossip`, use {gossip_peers} and
{gossip_advertised_address}, and network faults apply to that port as well. `./program` and the script in `python
node.py` are looked up beside the file. Each node runs in its own directory.

    name = "mystore"
    command = ["mystore", "--id", "{node}", "--data", "{data_dir}", "--listen", "{peer_address}",
               "--http", "{http_address}", "--cluster", "{peers}"]
    links = "per_link"            # each node gets its own list of peers; "per_destination": all get the same
    first_command = ["mystore", "--create", "--data", "{data_dir}"]   # optional: used for a node's first start
    install = "apt-get install mystore"         # shown if the program is missing
    start_timeout = "60s"         # optional: the time for a node to become ready (20s)
    failover_time = "8s"          # optional: until a silent leader is replaced; generated faults scale with it
    rolls_back = true             # optional: a running replica may discard entries that it has applied
    critical_processes = ["mystore-worker"]     # optional: the exit of these programs is a crash of the node too

    [ports]                       # the nodes communicate over `peer`
    peer = 7000
    http = 8000

    [environment]                 # optional
    MYSTORE_LOG = "debug"

    [peers]                       # optional: how {peers} is written
    format = "{node}={address}"
    separator = ","
    include_self = true

    [files]                       # optional: written below {data_dir} before a node's first start
    "mystore.conf" = "port = {peer_port}"
    "more.conf" = { template = "more.conf.in" }    # a file beside this one, filled in likewise

    [health]                      # optional: returns 200 when the node is ready; the default is to connect to `peer`
    url = "http://{http_address}/health"

    [status]                      # optional: the leader as this node sees it; required for faults that target leaders
    url = "http://{http_address}/status"
    leader = "raft.leader"        # path in the JSON response; keys and list indexes, joined by dots
    leader_format = "{node}"      # how the system names a node: "node-{node}", "{peer_address}", ...
    term = "raft.term"            # optional, and likewise commit_index, last_applied and digest
    # or command = ["mystore", "leader"]   its output is JSON; without `leader`, the leader's name

    [maintenance]                 # optional: the fault `maintenance` and `seatrial explore` POST to each URL
    snapshot = "http://{http_address}/snapshot"

    [operations]                  # optional: a URL to POST to, or a command; both are filled in for the leader
    transfer_leadership = "http://{http_address}/transfer?to={other_node}"    # {other_...}: the other node's values
    remove_member = ["mystore", "remove", "{other_node}", "--via", "{http_address}"]     # and likewise add_member

    [tunables]                    # optional: placeholders whose value the seed or --option picks; the default is first
    snapshot_count = [10000, 20]

    [log_events]                  # optional: snapshot-transfer and snapshot-installed, as regular expressions
    snapshot-installed = "restored snapshot"

    [companions.etcd]             # optional: a service beside each node; its ports are {etcd_client_address}, ...
    system = "etcd"               # a built-in system or a TOML file beside this one; optional: version, options

    [endpoints]                   # optional: client addresses; your own client finds them by name in `node.endpoints`
    http = "http://{http_address}"
    kafka = "{kafka_address}"
    nats = "nats://{client_address}"
    sessions = true               # only if a write repeated with the same Seatrial-Client-Id is applied once

An error in the file is reported with the file name, the key and the expected value.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import httpx

from seatrial.harness.cluster.driver import (
    Command,
    LinkStyle,
    NoAnswer,
    NodeAddresses,
    NodePlace,
    NotReady,
    accepts,
    get_json,
    post,
)
from seatrial.harness.cluster.errors import Unavailable
from seatrial.harness.cluster.status import UP, NodeStatus
from seatrial.harness.systems.toml_schema import declared_companions, load
from seatrial.inputs.durations import seconds
from seatrial.inputs.files import text_of
from seatrial.inputs.suggestions import unknown_name_message


class TemplateDriver:
    """Any other system, described by a TOML file: command template, ports, health and status URLs."""

    status_is_atomic = False  # Nothing is known about how the system builds its status.
    gives_digests = False
    test_hooks = False
    clients: Mapping[str, type] = {}

    def __init__(self, file: Path, options: Mapping[str, Any] | None = None) -> None:
        self._file = file
        self._description = load(file)
        self.tunables: Mapping[str, Sequence[object]] = self._description.get("tunables", {})
        for name in options or ():
            if not self.tunables:
                raise ValueError(f"a system from a file does not accept options; add them to the command in {file}")
            if name not in self.tunables:
                raise ValueError(f"{file}: {unknown_name_message('tunable', name, self.tunables)}")
        self._options = {name: (options or {}).get(name, values[0]) for name, values in self.tunables.items()}
        self.log_events: Mapping[str, str] = self._description.get("log_events", {})
        self.operations = tuple(self._description.get("operations", ()))
        self.rolls_back: bool = self._description.get("rolls_back", False)
        self.name: str = self._description["name"]
        self.version: str | None = None
        self.link_style = LinkStyle(self._description.get("links", LinkStyle.PER_LINK))
        self.ports: Mapping[str, int] = self._description["ports"]
        self.group = self.name
        self.tells_leader = "status" in self._description
        self.maintenance = tuple(self._description.get("maintenance", ()))
        self.declared_companions = declared_companions(file, self._description)
        self.linked_ports = self._linked_ports()
        self.start_timeout = seconds(self._description.get("start_timeout", "0s")) or None
        self.failover_time = seconds(self._description.get("failover_time", "0s")) or None
        self.critical_processes = tuple(self._description.get("critical_processes", ()))

    def _linked_ports(self) -> tuple[str, ...]:
        """Return the names of the ports that nodes use to reach each other.

        With `links = "per_link"`, these are `peer` and every port whose `{PORT_peers}` placeholder is used. With
        `links = "per_destination"`, all ports are included.
        """
        others = [port for port in self.ports if port != "peer"]
        if self.link_style is LinkStyle.PER_LINK:
            written = repr(self._description) + "".join(map(self._content, self._description.get("files", {}).values()))
            others = [port for port in others if f"{{{port}_peers}}" in written]
        return ("peer", *others)

    def _content(self, file: str | Mapping[str, str]) -> str:
        """Return the text of a `[files]` entry, with its placeholders unfilled."""
        if isinstance(file, str):
            return file
        try:
            return text_of((self._here() / file["template"]).read_bytes())
        except (OSError, ValueError) as error:
            raise ValueError(f"{self._file}: cannot read the template {file['template']}: {error}") from error

    def unavailable(self) -> str | None:
        program = self._program(self._description["command"][0], {"here": str(self._here())})
        if shutil.which(program) is not None:
            return None
        if Path(program).is_file():
            return f"{program} is not executable: chmod +x {program}"
        install = self._description.get("install")
        return f"there is no program {program!r} here" + (f": {install}" if install else f"; {self._file} names it")

    def prepare(self) -> None:
        reason = self.unavailable()
        if reason is not None:
            raise Unavailable(reason)

    def command(self, place: NodePlace) -> Command:
        words = self._words(place)
        is_first = not place.directory.exists() or not any(place.directory.iterdir())
        if is_first:
            for name, file in self._description.get("files", {}).items():
                path = place.directory / name
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(self._fill(self._content(file), words))
        named = "first_command" if is_first and "first_command" in self._description else "command"
        return Command(
            argv=tuple(self._command(self._description[named], words)),
            environment={
                name: self._fill(str(value), words) for name, value in self._description.get("environment", {}).items()
            },
        )

    def _command(self, template: Sequence[str], words: Mapping[str, str]) -> Iterator[str]:
        yield self._program(template[0], words)
        yield from self._arguments(template[1:], words)

    def _program(self, template: str, words: Mapping[str, str]) -> str:
        """Return the program to run, with its placeholders replaced by the values in `words`.

        A program beside the TOML file is returned as an absolute path, because nodes run in another directory.
        """
        program = str(Path(self._fill(template, words)).expanduser())
        beside = self._here() / program
        is_ours = "/" in program or shutil.which(program) is None
        return str(beside) if is_ours and beside.is_file() else program

    def _arguments(self, template: Sequence[str], words: Mapping[str, str]) -> Iterator[str]:
        """Yield the command's arguments with their placeholders replaced by the values in `words`.

        A path such as `./settings.conf`, or the script in `python node.py`, becomes absolute if that file exists
        relative to the TOML file.
        """
        filled = [self._fill(word, words) for word in template]
        script = next((word for word in filled if not word.startswith("-")), "")
        for word in filled:
            is_ours = word.startswith(("./", "../")) or (word is script and "." in word)
            yield str(self._here() / word) if is_ours and (self._here() / word).is_file() else word

    def _here(self) -> Path:
        return self._file.resolve().parent

    def addresses(self, place: NodePlace) -> NodeAddresses:
        words = self._words(place)
        endpoints = self._description.get("endpoints", {})
        http, kafka = endpoints.get("http"), endpoints.get("kafka")
        health = self._description.get("health")
        return NodeAddresses(
            node=place.node,
            kafka=self._fill(kafka, words) if kafka else None,
            http=self._fill(http, words) if http else None,
            ready=self._fill(health["url"], words) if health else None,
            sessions=endpoints.get("sessions", False),
            peer=place.listen["peer"],
            endpoints={name: self._fill(text, words) for name, text in endpoints.items() if name != "sessions"},
        )

    async def check_ready(self, place: NodePlace, http: httpx.AsyncClient) -> None:
        health = self._description.get("health")
        if health is None:
            await accepts(place.listen["peer"])
            return
        url = self._fill(health["url"], self._words(place))
        try:
            answer = await http.get(url)
        except httpx.HTTPError as error:
            raise NoAnswer(f"no response from {url}: {str(error) or type(error).__name__}") from error
        if answer.status_code != 200:
            raise NotReady(f"HTTP status {answer.status_code} from {url}")

    async def maintain(self, operation: str, place: NodePlace, http: httpx.AsyncClient) -> None:
        await post(http, self._fill(self._description["maintenance"][operation], self._words(place)))

    async def operate(self, operation: str, places: Sequence[NodePlace], http: httpx.AsyncClient) -> None:
        leader, other = places if operation == "transfer_leadership" else reversed(places)
        words = self._words(leader) | {f"other_{name}": value for name, value in self._words(other).items()}
        words["other_advertised_address"] = leader.peers[other.node]
        how = self._description["operations"][operation]
        if isinstance(how, str):
            await post(http, self._fill(how, words))
        else:
            await output_of(tuple(self._command(how, words)))

    async def status(self, place: NodePlace, http: httpx.AsyncClient, *, digest: bool) -> tuple[NodeStatus, ...]:
        how = self._description.get("status")
        if how is None:
            await self.check_ready(place, http)
            return (NodeStatus(node=place.node, group=self.group, role=UP),)
        words = self._words(place)
        if "command" in how:
            answer = await output_of(tuple(self._command(how["command"], words)))
        else:
            answer = await get_json(http, self._fill(how["url"], words))
        leader = self._node_named(find(answer, how["leader"]) if "leader" in how else answer, place)

        def figure(name: str) -> int | None:
            return _integer(find(answer, how[name])) if name in how else None

        return (
            NodeStatus(
                node=place.node,
                group=self.group,
                role="leader" if leader == place.node else "follower",
                leader=leader,
                term=figure("term"),
                commit_index=figure("commit_index"),
                last_applied=figure("last_applied"),
                digest=str(find(answer, how["digest"]))
                if "digest" in how and (digest or not self.rolls_back)
                else None,
            ),
        )

    def _node_named(self, name: object, place: NodePlace) -> int | None:
        """Return the id of the node that the system calls `name`.

        An unknown name gives None, which means "no leader".
        """
        written = self._description["status"].get("leader_format", "{node}")
        for peer in sorted(place.peers):
            if self._fill(written, {"node": str(peer), "peer_address": place.peers[peer]}) == str(name):
                return peer
        return None

    def _peers(self, place: NodePlace, port: str, reached: Mapping[int, str]) -> str:
        """Return the text for a placeholder such as `{peers}`: the list of the nodes' addresses on `port`.

        The TOML file's `[peers]` table sets the format. `reached` maps each node ID to the address at which this node
        reaches it.
        """
        style = self._description.get("peers", {})
        peers = {**reached}
        if self.link_style is LinkStyle.PER_LINK:
            peers[place.node] = place.listen[port]
        if not style.get("include_self", True):
            del peers[place.node]
        form = style.get("format", "{node}@{address}")
        return str(style.get("separator", ",")).join(
            self._fill(form, {"node": str(peer), "address": address}) for peer, address in sorted(peers.items())
        )

    def _words(self, place: NodePlace) -> dict[str, str]:
        words = {
            **{
                name: str(value).lower() if isinstance(value, bool) else str(value)
                for name, value in self._options.items()
            },
            "node": str(place.node),
            "data_dir": str(place.directory),
            "here": str(self._here()),
            "advertised_address": place.peers[place.node],
            "peers": self._peers(place, "peer", place.peers),
        }
        for port, reached in place.others.items():
            words[f"{port}_advertised_address"] = reached[place.node]
            words[f"{port}_peers"] = self._peers(place, port, reached)
        for service, address in place.listen.items():
            host, _, port = address.rpartition(":")
            words |= {f"{service}_address": address, f"{service}_host": host, f"{service}_port": port}
        return words

    def _fill(self, template: str, words: Mapping[str, str]) -> str:
        try:
            return template.format_map(words)
        except KeyError as error:
            said = unknown_name_message(
                "placeholder", f"{{{error.args[0]}}}", [f"{{{word}}}" for word in sorted(words)]
            )
            raise ValueError(f"{self._file}: cannot fill in {template!r}: {said}") from error
        except (ValueError, IndexError, AttributeError) as error:
            said = "write a literal brace twice, as {{ or }}"
            raise ValueError(f"{self._file}: cannot fill in {template!r} ({error}); {said}") from error


def find(answer: object, path: str) -> object:
    """Return the value at a path such as "a.b.0" in a JSON value. Raises NoAnswer if it is missing."""
    here = answer
    for step in path.split("."):
        if isinstance(here, Mapping) and step in here:
            here = here[step]
        elif isinstance(here, Sequence) and not isinstance(here, str) and step.isdigit() and int(step) < len(here):
            here = here[int(step)]
        else:
            raise NoAnswer(f"the response has no field {path!r}: {answer!r:.200}")
    return here


async def output_of(command: Sequence[str]) -> object:
    """Return a command's output, parsed as JSON if possible. Raises NoAnswer if the command fails."""
    process = await asyncio.create_subprocess_exec(
        *command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:  # the caller stopped waiting
            process.kill()
            await process.wait()
    if process.returncode != 0:
        raise NoAnswer(
            f"{command[0]} exited with status {process.returncode}: {errors.decode(errors='replace').strip()[:200]}"
        )
    text = output.decode(errors="replace").strip()
    try:
        return json.loads(text)
    except ValueError:
        return text


def _integer(value: object) -> int:
    try:
        return int(str(value))
    except ValueError as error:
        raise NoAnswer(f"{value!r} is not a whole number") from error
