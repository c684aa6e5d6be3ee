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
    version_command = ["mystore", "--version"]  # optional: its output appears in the summary and the report
    install = "apt-get install mystore"         # shown if the program is missing
    start_timeout = "60s"         # optional: the time for a node to become ready (20s)
    failover_time = "8s"          # optional: until a silent leader is replaced; generated faults scale with it
    rolls_back = true             # optional: a running replica may discard entries that it has applied
    critical_processes = ["mystore-worker"]     # optional: the exit of these programs is a crash of the node too
    client_ports = ["http"]       # optional, like the other attributes of a Driver, such as leaderless and [packages]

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

All errors in the file are reported together, each with its key and the expected value.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from msgspec import structs

from seatrial.harness.cluster.driver import Driver, NoAnswer, NotReady, Status, accepts
from seatrial.harness.cluster.driver_calls import fetch, fetch_json, request
from seatrial.harness.node import Address, Node
from seatrial.harness.systems.toml_schema import Operations, load
from seatrial.inputs.durations import seconds
from seatrial.inputs.files import text_of
from seatrial.inputs.plugins import file_of
from seatrial.inputs.suggestions import unknown_name_message


class TomlDriver(Driver):
    """Any other system, described by a TOML file: command template, ports, health and status URLs."""

    def __init__(self, file: Path, options: Mapping[str, Any] | None = None) -> None:
        super().__init__(None, options)
        self._file = file
        self._system, problems = load(file)
        if problems:
            raise ValueError(f"{file}: " + "\n  ".join(problems))
        system = self._system
        for key, value in structs.asdict(system).items():
            if key in vars(Driver) and not callable(vars(Driver)[key]):
                setattr(self, key, value)
        self.start_timeout = seconds(str(system.start_timeout)) or None
        self.failover_time = seconds(str(system.failover_time)) or None
        self.maintenance = tuple(system.maintenance)
        here = {"here": str(self._here())}
        self.program = self._program(system.command[0], here)
        self.version_command = tuple(self._command(system.version_command, here)) if system.version_command else ()
        self.companions = {
            name: structs.replace(one, system=str(file.parent / one.system)) if file_of(str(one.system)) else one
            for name, one in system.companions.items()
        }
        if system.links == "per_link":  # Only the ports whose proxies a node is told of can be between nodes.
            written = repr(system) + "".join(map(self._content, system.files.values()))
            self.client_ports = [port for port in self.ports if port != "peer" and f"{{{port}_peers}}" not in written]
        for name in self.options:
            if not self.tunables:
                raise ValueError(f"a system from a file does not accept options; add them to the command in {file}")
            if name not in self.tunables:
                raise ValueError(f"{file}: {unknown_name_message('tunable', name, self.tunables)}")

    def implements(self, method: str) -> bool:
        if method in Operations.__struct_fields__:
            return bool(structs.asdict(self._system.operations)[method])
        return self._system.status is not None if method == "status" else super().implements(method)

    def packages(self) -> Mapping[str, Any]:
        return self._system.packages

    def _content(self, file: str | Mapping[Any, str]) -> str:
        """Return the text of a `[files]` entry, with its placeholders unfilled."""
        if isinstance(file, str):
            return file
        try:
            return text_of((self._here() / file["template"]).read_bytes())
        except (OSError, ValueError) as error:
            raise ValueError(f"{self._file}: cannot read the template {file['template']}: {error}") from error

    def unavailable(self) -> str | None:
        program = self.program
        if self._system.packages or shutil.which(program) is not None:
            return None
        if Path(program).is_file():
            return f"{program} is not executable: chmod +x {program}"
        install = self._system.install
        return f"there is no program {program!r} here" + (f": {install}" if install else f"; {self._file} names it")

    def start(self, node: Node) -> Sequence[object]:
        words = self._words(node)
        is_first = not any(node.directory.iterdir())
        for name, file in self._system.files.items() if is_first else ():
            path = node.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self._fill(self._content(file), words))
        return list(self._command((is_first and self._system.first_command) or self._system.command, words))

    def environment(self, node: Node) -> Mapping[str, str]:
        return {name: self._fill(str(value), self._words(node)) for name, value in self._system.environment.items()}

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

    def client_view(self, node: Node) -> Node:
        words, given, health = self._words(node), self._system.endpoints, self._system.health
        endpoints = {name: self._fill(text, words) for name, text in given.items() if isinstance(text, str)}
        return replace(
            node,
            http=endpoints.get("http"),
            kafka=endpoints.get("kafka"),
            endpoints=endpoints,
            ready=self._fill(health.url, words) if health else None,
            sessions=bool(given.get("sessions")),
        )

    async def ready(self, node: Node) -> None:
        if self._system.health is None:
            await accepts(node.address())
            return
        response = await request("GET", url := self._fill(self._system.health.url, self._words(node)))
        if response.status_code != 200:
            raise NotReady(f"HTTP status {response.status_code} from {url}")

    async def maintain(self, operation: str, node: Node) -> None:
        await self._perform(self._system.maintenance[operation], node)

    async def send_invalid_requests(self, node: Node) -> None:
        await self._perform(self._system.operations.send_invalid_requests, node)

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await self._perform(self._system.operations.transfer_leadership, leader, successor)

    async def remove_member(self, node: Node, leader: Node) -> None:
        await self._perform(self._system.operations.remove_member, leader, node)

    async def add_member(self, node: Node, leader: Node) -> None:
        await self._perform(self._system.operations.add_member, leader, node)

    async def _perform(self, action: str | Sequence[str], node: Node, other: Node | None = None) -> None:
        words = self._words(node)
        if other is not None:
            words |= {f"other_{name}": value for name, value in self._words(other).items()}
            words["other_advertised_address"] = str(node.peers[other.id])
        if isinstance(action, str):
            await fetch("POST", self._fill(action, words))
        else:
            await output_of(tuple(self._command(action, words)))

    async def status(self, node: Node) -> Status:
        how, words = self._system.status, self._words(node)
        assert how is not None
        if how.command:
            answer = await output_of(tuple(self._command(how.command, words)))
        else:
            answer = await fetch_json("GET", self._fill(how.url, words))
        term, committed, applied = (
            _integer(find(answer, path)) if path else None for path in (how.term, how.commit_index, how.last_applied)
        )
        name = str(find(answer, how.leader) if how.leader else answer)
        names = {
            self._fill(how.leader_format, {"node": str(peer), "peer_address": str(address)}): peer
            for peer, address in node.peers.items()
        }
        digest = str(find(answer, how.digest)) if how.digest else None
        return Status(leader=names.get(name), term=term, commit_index=committed, applied=applied, digest=digest)

    def _peers(self, node: Node, port: str, reached: Mapping[int, Address]) -> str:
        """Return the text of a placeholder such as `{peers}`, which lists the addresses in `reached`."""
        style = self._system.peers
        peers = {**reached, node.id: node.address(port)} if self.links == "per_link" else reached
        return style.separator.join(
            self._fill(style.format, {"node": str(peer), "address": str(address)})
            for peer, address in sorted(peers.items())
            if style.include_self or peer != node.id
        )

    def _words(self, node: Node) -> dict[str, str]:
        options = {name: self.options.get(name, values[0]) for name, values in self.tunables.items()}
        words = {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in options.items()}
        words |= {"node": str(node.id), "data_dir": str(node.directory), "here": str(self._here())}
        for port, reached in {"peer": node.peers, **node.reached}.items():
            prefix = "" if port == "peer" else f"{port}_"
            words[f"{prefix}advertised_address"] = str(reached[node.id])
            words[f"{prefix}peers"] = self._peers(node, port, reached)
        for port, address in node.ports.items():
            words |= {f"{port}_address": str(address), f"{port}_host": address.host, f"{port}_port": str(address.port)}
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
