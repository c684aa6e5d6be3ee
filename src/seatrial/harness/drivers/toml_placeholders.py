"""Fills in the placeholders of a system's TOML file, such as {node} and {http_address}."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from string import Formatter
from typing import Final, TypeAlias

from seatrial.harness.cluster.node import Address, Node
from seatrial.harness.drivers.toml_schema import Peers
from seatrial.inputs.suggestions import unknown_name_message

Words: TypeAlias = Mapping[str, str]
_SPREAD: Final = re.compile(r"\{\*(\w+)\}")


class Placeholders:
    """The values of the placeholders of one file, which is in the directory `here`."""

    def __init__(self, here: Path, options: Mapping[str, object], style: Peers, *, per_link: bool) -> None:
        self.constants = {
            name: str(one).lower() if isinstance(one, bool) else str(one) for name, one in options.items()
        }
        self.constants["here"] = str(here)
        self.of_node = cache(self._of_node)
        self._here = here
        self._style = style
        self._per_link = per_link

    def _of_node(self, node: Node) -> Words:
        """Return the placeholders of a node's commands, files and URLs."""
        words = {**self.constants, "node": str(node.id), "nodes": str(len(node.peers)), "data_dir": str(node.directory)}
        for port, address in node.ports.items():
            words |= _parts(f"{port}_", address)
        for port, reached in {"peer": node.peers, **node.reached}.items():
            own = Address.of(node.clients[port]) if port in node.clients else reached.get(node.id, node.ports.get(port))
            listed = self._style.separator.join(
                fill(self._style.format, self.of_peer(node, peer, port))
                for peer in sorted(reached)
                if self._style.include_self or peer != node.id
            )
            for prefix in ("", "peer_") if port == "peer" else (f"{port}_",):
                words |= {f"{prefix}peers": listed, **(_parts(f"{prefix}advertised_", own) if own else {})}
        return words | {f"first_{name}": value for name, value in self.of_peer(node, min(node.peers)).items()}

    def of_peer(self, node: Node, peer: int, port: str = "peer") -> dict[str, str]:
        """Return the placeholders of `peer` as `node` reaches it. {address}, {host} and {port} refer to `port`."""
        words = {**self.constants, "node": str(peer)}
        for name, reached in {"peer": node.peers, **node.reached}.items():
            is_direct = self._per_link and peer == node.id and name in node.ports
            if address := node.ports[name] if is_direct else reached.get(peer, node.ports.get(name)):
                words |= _parts(f"{name}_", address) | (_parts("", address) if name == port else {})
        return words

    def command(self, template: Sequence[str], words: Words) -> tuple[str, ...]:
        """Fill in a command. An argument such as {*peers} becomes one argument for each entry of the list.

        Files beside the TOML file become absolute, because nodes run in another directory. This applies to the program,
        to a path such as `./settings.conf`, and to the script in `python node.py`.
        """
        program = str(Path(os.path.expanduser(fill(template[0], words))))  # noqa: PTH111 (it never raises)
        if ("/" in program or shutil.which(program) is None) and (self._here / program).is_file():
            program = str(self._here / program)
        arguments: list[str] = []
        for word in template[1:]:
            spread = _SPREAD.fullmatch(word)
            filled = fill(f"{{{spread[1]}}}" if spread else word, words)
            arguments += filter(None, filled.split(self._style.separator or None)) if spread else [filled]
        script = next((at for at, word in enumerate(arguments) if not word.startswith("-")), None)
        for at, word in enumerate(arguments):
            if (word.startswith(("./", "../")) or (at == script and "." in word)) and _is_file(self._here / word):
                arguments[at] = str(self._here / word)
        return (program, *arguments)


def _is_file(path: Path) -> bool:
    try:
        return path.is_file()
    except OSError:  # An argument can be too long for a file name.
        return False


def _parts(prefix: str, address: Address) -> dict[str, str]:
    return {f"{prefix}address": str(address), f"{prefix}host": address.host, f"{prefix}port": str(address.port)}


def fill(template: str, words: Words) -> str:
    """Replace the placeholders in a text. Raises ValueError."""
    try:
        return template.format_map(words)
    except (KeyError, ValueError, IndexError, AttributeError, TypeError) as error:
        raise ValueError(next(problems_in([template], words), f"cannot fill in {template!r}: {error}")) from error


def problems_in(templates: Iterable[str], words: Words, later: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield an error for each unknown placeholder, except those that start with one of the prefixes `later`."""
    for template in templates:
        try:
            names = [name.lstrip("*") for _, name, _, _ in Formatter().parse(template) if name is not None]
        except ValueError:
            names = [""]
        for name in dict.fromkeys(names):
            if not re.fullmatch(r"[\w-]+(\[\d+\])?", name):
                yield f"cannot fill in {template!r:.80}; write a literal brace twice, as {{{{ or }}}}"
            elif name.partition("[")[0] not in words and not name.startswith(later):
                known = [f"{{{word}}}" for word in sorted(words)]
                message = unknown_name_message("placeholder", f"{{{name}}}", known)
                yield f"cannot fill in {template!r:.80}: {message.partition(' There are:')[0]}"
