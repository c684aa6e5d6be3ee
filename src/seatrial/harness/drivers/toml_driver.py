"""The driver for any system described by a TOML file with its command line, ports and status endpoints."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from msgspec import structs

from seatrial.harness.cluster.driver import Container, Driver, NoAnswer, NotReady, Service, Status, accepts
from seatrial.harness.cluster.driver_calls import fetch, request
from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.drivers.toml_client import clients_of, missing_grpc_packages
from seatrial.harness.drivers.toml_operations import operations_client
from seatrial.harness.drivers.toml_placeholders import Placeholders, fill, problems_in
from seatrial.harness.drivers.toml_recording import sourced_client
from seatrial.harness.drivers.toml_schema import (
    DRIVER_METHODS,
    IMAGE_KEYS,
    ClientTable,
    Peers,
    StatusQuery,
    absurd_durations,
    load,
)
from seatrial.harness.drivers.toml_status import StatusReader
from seatrial.harness.environments.containers.container import join_command
from seatrial.harness.environments.containers.images import source_of
from seatrial.harness.proxy.messages.format import MessageFormat, checked
from seatrial.inputs.addresses import parse_address
from seatrial.inputs.durations import seconds
from seatrial.inputs.files import text_of
from seatrial.inputs.misplaced_keys import with_advice
from seatrial.inputs.plugins import beside, file_of
from seatrial.inputs.suggestions import unknown_name_message

if TYPE_CHECKING:
    from seatrial.harness.drivers.toml_grpc import StatusCall

PLACEHOLDERS_PAGE = "`seatrial docs describe` lists the placeholders"
ELECTION_S = 3  # for a system that declares no failover time
ARGUMENT_SLOTS = BOOTSTRAP_SLOT, JOIN_SLOT = ("{*bootstrap_arguments}", "{*join_arguments}")


class TomlDriver(Driver):
    """Any other system, described by a TOML file: command template, ports, health and status URLs."""

    def __init__(self, file: Path, options: Mapping[str, Any] | None = None, *, is_companion: bool = False) -> None:
        super().__init__(None, options)
        self._here = file.resolve().parent
        self._system, problems, self.misplaced_keys = load(file, needs_peer=not is_companion)
        warnings = [*(key.describe() for key in self.misplaced_keys), *absurd_durations(self._system)]
        self.file_warnings = [f"{file}: {warning}" for warning in warnings]
        self._set_attributes(file)
        self._files = dict(self._read_files(problems))
        defaults = {name: values[0] for name, values in self.tunables.items() if isinstance(values, list) and values}
        per_link = self.links == "per_link"
        options, lists = defaults | self.options, self._system.lists
        self._words = Placeholders(self._here, options, self._system.peers, lists, per_link=per_link)
        self._replaced: set[Path] = set()  # the directories of the nodes that were added to a running cluster
        status = self._system.status or StatusQuery()
        self.status_has_position = bool(status.last_applied)
        self.status_has_digest = bool(self._system.status and self._system.status.digest)
        self.message_format = self._read_message_format(problems)
        self._joined: set[int] = set()
        self.has_grpc_calls = self._system.has_grpc_calls
        if self.has_grpc_calls and (missing := missing_grpc_packages()):
            raise ValueError(f"{file}: {missing}")
        clients = clients_of(self._system, self._here, problems)
        self._status_call = self._read_status_call(problems)
        self.clients = {self._workload_named(name): client for name, client in clients.items()}
        table = self._system.client
        self.default_client = table if table and table.keeps_default_client else ClientTable()
        self.default_workloads = tuple(map(self._workload_named, self.default_workloads))
        self.search_workloads = tuple(map(self._workload_named, self.search_workloads))
        if self._system.client and not self.search_workloads:
            self.search_workloads = [name for name in self._system.client.workloads if file_of(name) is None]
        first = next(iter(self.clients.values()), None)
        sender = operations_client(self._system, first, problems)
        if sender := sourced_client(self._system, sender or first, self._here, problems) or sender:
            self.clients = {**self.clients, "operations": sender}
        # A companion can also use the ports of the other services, which are not known here.
        if not is_companion and (unknown := list(dict.fromkeys(self._unknown_placeholders()))):
            problems += [*unknown[:-1], f"{unknown[-1]} ({PLACEHOLDERS_PAGE})"]
        if problems:
            raise ValueError(with_advice(f"{file}: " + "\n  ".join(problems), self.misplaced_keys))
        for name in self.options:
            if not self.tunables:
                raise ValueError(f"a system from a file does not accept options; add {name} to the command in {file}")
            if name not in self.tunables:
                raise ValueError(f"{file}: {unknown_name_message('tunable', name, self.tunables)}")
        system, constants = self._system, self._words.constants
        if system.image:
            self.container = self._container()
        else:
            self.program = self._words.command(system.command[:1], constants)[0]
            self.version_command = system.version_command and self._words.command(system.version_command, constants)
        if per_link:  # Only the ports whose proxies a node is told of can be between nodes.
            text = (repr(system) + "".join(self._files.values())).replace("{*", "{")
            used = [p for p in self.ports if f"{{{p}_peers}}" in text or f"{{first_{p}_" in text]
            used += [p for p in self.ports for style in (system.peers, *lists.values()) if f"{{{p}_" in style.format]
            between_nodes = {"peer"} | set(used).difference(self.client_ports)
            self.client_ports = [port for port in self.ports if port not in between_nodes]

    @cached_property
    def _reader(self) -> StatusReader:
        """It is created late, because an option may still change the witnesses."""
        return StatusReader(self._system.status or StatusQuery(), self.witnesses)

    def _read_status_call(self, problems: list[str]) -> StatusCall | None:
        query, client = self._system.status, self._system.client or ClientTable()
        if query is None or not query.rpc or not (query.proto or client.proto):
            return None
        from seatrial.harness.drivers.toml_grpc import status_call

        errors: list[str] = []
        call = status_call(query, client, self._here, errors)
        # An error in the client's .proto file is reported once.
        problems += [f"[status] {error}" for error in errors if f"[client] {error}" not in problems]
        return call

    def _read_message_format(self, problems: list[str]) -> MessageFormat | None:
        entry: Any = self._system.messages
        if not entry:
            return None
        if isinstance(entry, str):
            entry = MessageFormat(split=entry) if ":" in entry or "." in entry else MessageFormat(cast(Any, entry))
        try:
            return checked(entry, self._here)
        except ValueError as error:
            problems.append(f"messages: {error}")
            return None

    def _container(self) -> Container:
        system, here = self._system, str(self._here)
        is_used = any(word in repr((system, self._files)) for word in ("{here}", "'./"))
        return Container(
            image=source_of(fill(system.image, self._words.constants), self._here),
            read_only={here: here} if is_used else {},
            **{key: value for key in IMAGE_KEYS if (value := getattr(system, key))},
        )

    def _workload_named(self, name: str) -> str:
        """Look for the file of a user's workload beside the system's file, and else in the working directory."""
        if file_of(name) is None:
            return name
        here = Path(os.path.relpath(self._here))  # A file of findings stores the name, and is used on other hosts.
        return beside(name.removeprefix("{here}/"), here)

    def _set_attributes(self, file: Path) -> None:
        system = self._system
        for key, value in structs.asdict(system).items():
            if key in vars(Driver) and not callable(vars(Driver)[key]):
                setattr(self, key, value)
        if system.supports_deletion is None and system.declares_deletion_of_keys:
            self.supports_deletion = True
        self.ports = {name: int(str(port).partition("+")[0]) for name, port in system.ports.items()}
        self.node_ports = [name for name, port in system.ports.items() if "+" in str(port)]
        self.service = Service(**structs.asdict(system.service)) if system.service else None
        self.required_environment = system.env
        self.starts_in_order = bool(system.join_arguments) if system.starts_in_order is None else system.starts_in_order
        self.start_timeout = seconds(str(system.start_timeout)) or None
        self.failover_time = seconds(str(system.failover_time)) or None
        if self._may_need_peers_to_elect():  # Then the wait for the first node's election may be in vain.
            self.first_election_time = self.failover_time or ELECTION_S
        self.status_is_atomic = system.status is not None and system.status.atomic
        self.maintenance = tuple(
            name for name in system.actions if name in system.maintenance or name not in DRIVER_METHODS
        )
        self.sharded = system.status is not None and (system.status.shards is not None or bool(system.status.shard))
        self.companions = {
            name: structs.replace(one, system=str(file.parent / one.system)) if file_of(str(one.system)) else one
            for name, one in system.companions.items()
        }

    def _may_need_peers_to_elect(self) -> bool:
        """Return whether nothing says that the first node leads alone, and the file suggests that it does not."""
        system = self._system
        if system.starts_in_order or system.bootstrap_arguments:
            return False
        settings = repr((system.command, system.first_command, system.environment, system.files))
        knows_peers = any(f"{name}}}" in settings for name in ("peers", *system.lists))
        return knows_peers or bool(system.form_command)

    def _read_files(self, problems: list[str]) -> Iterator[tuple[str, str]]:
        for name, file in self._system.files.items():
            try:
                yield name, file if isinstance(file, str) else text_of((self._here / file["template"]).read_bytes())
            except (OSError, ValueError) as error:
                problems.append(f"[files] cannot read the template of {name}: {error}")

    def _unknown_placeholders(self) -> Iterator[str]:
        """Fill in every text of the file for an imaginary node, and yield the errors."""
        system, at, later = self._system, Address("127.0.0.1", 1), tuple(self.companions)
        later += tuple(f"{prefix}_{name}" for name in later for prefix in ("first", "other"))
        ports = dict.fromkeys(["peer", *self.ports], at)
        node = Node(id=1, ports=ports, peers={1: at}, reached={port: {1: at} for port in ports})
        status, health = system.status or StatusQuery(), system.health
        plain = Placeholders(self._here, self._words.constants, Peers(), {}, per_link=False)
        formats = [style.format for style in (system.peers, *system.lists.values())]
        yield from problems_in([*formats, status.leader_format], plain.of_peer(node, 1), later)
        yield from problems_in(
            [*([system.image] if system.image else system.command[:1]), *system.version_command], plain.constants
        )
        words = dict(plain.of_node(node))
        yield from (f"[lists] {{{name}}} is already a placeholder" for name in system.lists if name in words)
        words |= dict.fromkeys(system.lists, "")
        texts: list[object] = [word for word in (*system.command, *system.first_command) if word not in ARGUMENT_SLOTS]
        texts += [
            *system.bootstrap_arguments,
            *system.join_arguments,
            *system.join_command,
            *system.after_start_command,
        ]
        texts += [
            *system.form_command,
            status.url,
            status.address,
            *status.command,
            *((health.url, *health.command) if health else ()),
        ]
        texts += [*system.environment.values(), *self._files.values(), *system.endpoints.values()]
        yield from problems_in(map(str, texts), words, later)
        if system.has_grpc_calls:
            yield from _address_errors("[endpoints] grpc", str(system.endpoints.get("grpc", "")), words)
            yield from _address_errors("[status] address", status.address, words)
        for action in system.actions.values():
            both = words | {f"other_{name}": value for name, value in words.items()}
            yield from problems_in([action] if isinstance(action, str) else action, both, later)

    def implements(self, method: str) -> bool:
        system = self._system
        given = {
            "status": system.status,
            "form": system.join_command or system.form_command,
            "after_start": system.after_start_command,
        }
        if method in DRIVER_METHODS:
            return method in system.operations
        return bool(given[method]) if method in given else super().implements(method)

    def packages(self) -> Mapping[str, Any]:
        return self._system.packages

    def documented(self, anomaly: str, faults: Collection[str]) -> str | None:
        return self._system.documented.get(anomaly)

    def unavailable(self) -> str | None:
        if self.container or self._system.packages or shutil.which(self.program) is not None:
            return None
        if Path(self.program).is_file():
            return f"{self.program} is not executable: chmod +x {self.program}"
        advice = "install it, or correct command"
        if self._system.install:
            advice = f"install it first, by running this command yourself: {self._system.install}"
        return f"there is no program {self.program!r} here; {advice}"

    def build_command(self) -> tuple[str, Path] | None:
        """Return `install` and the directory in which to run it, or None if the system has nothing to build."""
        system = self._system
        if not system.install or self.container or system.packages:
            return None
        return system.install.replace("{here}", shlex.quote(str(self._here))), self._here

    @property
    def joins_at_each_start(self) -> bool:
        """Whether a node that already has data is still told to join the cluster."""
        system = self._system
        has_join_arguments = JOIN_SLOT in system.command or JOIN_SLOT not in system.first_command
        words = [word for word in system.command if word != JOIN_SLOT]
        names_first_node = any("{first_" in word or re.fullmatch(r"--?[\w-]*join[\w-]*(=.*)?", word) for word in words)
        return (bool(system.join_arguments) and has_join_arguments) or names_first_node

    @property
    def has_program_of_host(self) -> bool:
        """Whether the program is present, and is named by an absolute path or found on the PATH."""
        first = self._system.command[0]
        is_of_host = first.startswith("/") or ("/" not in self.program and shutil.which(self.program) is not None)
        return is_of_host and self.unavailable() is None

    def preview_commands(self) -> list[tuple[str, ...]]:
        """Return the commands that can start a node, with the node's placeholders left in them."""
        return [self._words.preview(one) for one in (self._system.command, self._system.first_command) if one]

    def start(self, node: Node) -> Sequence[object]:
        system, words = self._system, self._words.of_node(node)
        if 1 in node.removed or (node.id == 1 and node.directory in self._replaced):
            members = [peer for peer in sorted(node.peers) if peer not in (node.id, *node.removed)]
            words = {**words, **self._words.of_first(node, members[0])}
        is_first = not any(node.directory.iterdir())
        for name, content in self._files.items() if is_first else ():
            path = node.directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(fill(content, words), errors="surrogateescape")
        template = self._with_bootstrap_or_join_arguments((is_first and system.first_command) or system.command, node)
        return self._words.command(template, words) if template else ()

    def _with_bootstrap_or_join_arguments(self, command: Sequence[str], node: Node) -> list[str]:
        """Return the command with the bootstrap arguments for the original node 1, or else the join arguments.

        A slot is a word such as `{*join_arguments}` that marks the place for these arguments. If the system's commands
        lack the slot, the arguments are appended. The slot for the other kind of arguments is removed.
        """
        system = self._system
        if node.id > 1 or node.directory in self._replaced:
            slot, arguments = JOIN_SLOT, system.join_arguments
        else:
            slot, arguments = BOOTSTRAP_SLOT, system.bootstrap_arguments
        if slot not in (*system.command, *system.first_command):
            command = [*command, slot]
        words: list[str] = []
        for word in command:
            if word == slot:
                words += arguments
            elif word not in ARGUMENT_SLOTS:
                words.append(word)
        return words

    def environment(self, node: Node) -> Mapping[str, str]:
        words = self._words.of_node(node)
        return {name: fill(str(value), words) for name, value in self._system.environment.items()}

    def client_view(self, node: Node) -> Node:
        words, given, health = self._words.of_node(node), self._system.endpoints, self._system.health
        endpoints = {name: fill(text, words) for name, text in given.items() if isinstance(text, str)}
        return replace(
            node,
            http=endpoints.get("http"),
            kafka=endpoints.get("kafka"),
            endpoints=endpoints,
            ready=fill(health.url, words) if health and health.url else None,
            sessions=bool(given.get("sessions")),
            http_headers=self.default_client.headers,
        )

    async def ready(self, node: Node) -> None:
        if (health := self._system.health) is None:
            for port in ["peer"] if "peer" in self.ports else self.ports:
                await accepts(node.address(port))
        elif health.command:
            try:
                await self._perform(health.command, node)
            except NoAnswer as error:
                if await self._listens(node):  # A node that does not listen yet is not merely waiting for others.
                    raise NotReady(str(error)) from error
                raise
        else:
            response = await request("GET", url := fill(health.url, self._words.of_node(node)))
            if not 200 <= response.status_code < 300:
                raise NotReady(f"HTTP status {response.status_code} from {url}")

    @property
    def may_listen_after_ready(self) -> bool:
        """Whether a node can pass its health check before it listens, as it does if a command tests its pid file."""
        health = self._system.health
        may_be_sealed = bool(self._system.after_start_command)  # Such a node may open its ports only once it is formed.
        return health is not None and bool(health.command) and not may_be_sealed

    @property
    def runs_command_for_status(self) -> bool:
        query = self._system.status or self._system.health
        return query is not None and bool(query.command)

    async def _listens(self, node: Node) -> bool:
        for port in self.ports:
            with suppress(NoAnswer):
                await accepts(node.address(port))
                return True
        return False

    async def after_start(self, node: Node) -> None:
        await self._perform(self._system.after_start_command, node)

    async def form(self, nodes: Sequence[Node]) -> None:
        for node in nodes[1:] if self._system.join_command else ():
            if node.id not in self._joined:  # After a failure, this method is called again.
                await self._perform(self._system.join_command, node)
                self._joined.add(node.id)
        if self._system.form_command:
            await self._perform(self._system.form_command, nodes[0])
        self._joined.clear()

    async def maintain(self, operation: str, node: Node) -> None:
        await self._perform(self._system.actions[operation], node)

    async def send_invalid_requests(self, node: Node) -> None:
        await self._perform(self._system.actions["send_invalid_requests"], node)

    async def transfer_leadership(self, leader: Node, successor: Node) -> None:
        await self._perform(self._system.actions["transfer_leadership"], leader, successor)

    async def remove_member(self, node: Node, leader: Node) -> None:
        await self._perform(self._system.actions["remove_member"], leader, node)

    async def add_member(self, node: Node, leader: Node) -> None:
        self._replaced.add(node.directory)
        await self._perform(self._system.actions["add_member"], leader, node)

    async def add_learner(self, node: Node, leader: Node) -> None:
        self._replaced.add(node.directory)
        await self._perform(self._system.actions["add_learner"], leader, node)

    async def promote_learner(self, node: Node, leader: Node) -> None:
        await self._perform(self._system.actions["promote_learner"], leader, node)

    async def _perform(self, action: str | Sequence[str], node: Node, other: Node | None = None) -> str:
        """POST to a URL or run a command, and return the output."""
        words = dict(self._words.of_node(node))
        if other is not None:
            words |= {f"other_{name}": value for name, value in self._words.of_node(other).items()}
            words["other_advertised_address"] = str(node.peers[other.id])
        if isinstance(action, str):
            return (await fetch("POST", fill(action, words))).text
        command = self._words.command(action, words)
        argv = join_command(node.directory, command) if self.container else command
        return await output_of(argv, self.package_environment)

    async def status_text(self, node: Node) -> str:
        """Return a node's unparsed answer to the status query."""
        query = self._system.status
        assert query is not None
        if query.command:
            return await self._perform(query.command, node)
        if self._status_call is not None:
            address = fill(query.address or str(self._system.endpoints["grpc"]), self._words.of_node(node))
            return await self._status_call.answer_of(Address.of(address))
        return (await fetch("GET", fill(query.url, self._words.of_node(node)))).text.removeprefix("\ufeff")

    async def status(self, node: Node) -> Sequence[Status]:
        written = (self._system.status or StatusQuery()).leader_format
        names = {fill(written, self._words.of_peer(node, peer)): peer for peer in node.peers}
        statuses = self._reader.statuses(await self.status_text(node), node.id, names)
        self.description_error = None if self.leaderless else self._reader.mismatch
        return statuses

    def disconnect(self) -> None:
        """Close the connections of the status calls, because the driver may outlive its cluster."""
        if self._status_call is not None:
            self._status_call.close()


def _address_errors(key: str, template: str, words: Mapping[str, str]) -> Iterator[str]:
    if not template or any(problems_in([template], words)):
        return
    try:
        parse_address(fill(template, words))
    except ValueError:
        yield f'{key} must be a host and a port, as in "{{peer_address}}", not {template!r}'


async def output_of(command: Sequence[str], environment: Mapping[str, str]) -> str:
    """Return a command's output. Raises NoAnswer if it fails."""
    process = await asyncio.create_subprocess_exec(
        *command,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        process_group=0,
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:  # The caller stopped waiting. A shell's children must end too.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            await process.wait()
    if process.returncode != 0:
        said = (errors.strip() or output.strip()).decode(errors="replace")[-300:]
        raise NoAnswer(f"{command[0]} exited with status {process.returncode}: {said}")
    return output.decode(errors="replace")
