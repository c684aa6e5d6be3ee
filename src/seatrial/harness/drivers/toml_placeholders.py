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
_NAME: Final = r"\*?[\w-]+(?:\[\d+\])?"
_PLACEHOLDER_OR_BRACE: Final = re.compile(rf"(?P<kept>\{{\{{\w+\}}\}}|\{{{_NAME}(?::[\w<>^]+)?\}})|(?P<brace>[{{}}])")


class Placeholders:
    """The values of the placeholders of one file, which is in the directory `here`."""

    def __init__(
        self, here: Path, options: Mapping[str, object], style: Peers, lists: Mapping[str, Peers], *, per_link: bool
    ) -> None:
        self.constants = {
            name: str(one).lower() if isinstance(one, bool) else str(one) for name, one in options.items()
        }
        self.constants["here"] = str(here)
        self.of_node = cache(self._of_node)
        self._here = here
        self._style = style
        self._lists = lists
        self._per_link = per_link

    def _of_node(self, node: Node) -> Words:
        """Return the placeholders of a node's commands, files and URLs."""
        words = self._numbered(node.id) | {"nodes": str(len(node.peers)), "data_dir": str(node.directory)}
        for port, address in node.ports.items():
            words |= _parts(f"{port}_", address)
        for port, reached in {"peer": node.peers, **node.reached}.items():
            own = Address.of(node.clients[port]) if port in node.clients else reached.get(node.id, node.ports.get(port))
            listed = self._listed(self._style, node, reached, port)
            for prefix in ("", "peer_") if port == "peer" else (f"{port}_",):
                words |= {f"{prefix}peers": listed, **(_parts(f"{prefix}advertised_", own) if own else {})}
        words |= {name: self._listed(style, node, node.peers, "peer") for name, style in self._lists.items()}
        return words | self.of_first(node, min(node.peers))

    def of_first(self, node: Node, first: int) -> dict[str, str]:
        """Return the placeholders of the member through which a node joins."""
        return {f"first_{name}": value for name, value in self.of_peer(node, first).items()}

    def _numbered(self, node: int) -> dict[str, str]:
        return {"index": str(node - 1), **self.constants, "node": str(node)}

    def _listed(self, style: Peers, node: Node, peers: Iterable[int], port: str) -> str:
        """Format the peers' addresses on a port as one list, as `node` reaches them."""
        listed = [peer for peer in sorted(peers) if style.include_self or peer != node.id]
        return style.separator.join(fill(style.format, self.of_peer(node, peer, port)) for peer in listed)

    def of_peer(self, node: Node, peer: int, port: str = "peer") -> dict[str, str]:
        """Return the placeholders of `peer` as `node` reaches it. {address}, {host} and {port} refer to `port`."""
        words = self._numbered(peer)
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
        program = fill(template[0], words)
        arguments: list[str] = []
        for word in template[1:]:
            spread = _SPREAD.fullmatch(word)
            if spread is None:
                arguments.append(fill(word, words))
                continue
            separator = self._lists.get(spread[1], self._style).separator
            arguments += filter(None, fill(f"{{{spread[1]}}}", words).split(separator or None))
        return self._with_absolute_files(program, arguments)

    def preview(self, template: Sequence[str]) -> tuple[str, ...]:
        """Return a command as far as it is known without a node. The placeholders of a node remain."""
        for name, value in self.constants.items():
            template = [word.replace(f"{{{name}}}", str(value)) for word in template]
        return self._with_absolute_files(template[0], list(template[1:]))

    def _with_absolute_files(self, program: str, arguments: list[str]) -> tuple[str, ...]:
        program = str(Path(os.path.expanduser(program)))  # noqa: PTH111 (it never raises)
        if ("/" in program or shutil.which(program) is None) and (self._here / program).is_file():
            program = str(self._here / program)
        first_operand = next((at for at, word in enumerate(arguments) if not word.startswith("-")), None)
        for at, word in enumerate(arguments):
            may_be_script = at == first_operand and "." in word
            may_be_file = may_be_script or word.startswith(("./", "../"))
            if may_be_file and _is_file(self._here / word):
                arguments[at] = str(self._here / word)
        return (program, *arguments)


def _is_file(path: Path) -> bool:
    try:
        return path.is_file()
    except OSError:  # An argument can be too long for a file name.
        return False


def _parts(prefix: str, address: Address) -> dict[str, str]:
    return {f"{prefix}address": str(address), f"{prefix}host": address.host, f"{prefix}port": str(address.port)}


def _format_string(template: str, words: Words) -> str:
    """Return a template as a format string, with its literal braces doubled, so that JSON and HCL need no escapes.

    A template that already is a format string, or whose braces are unbalanced, is returned unchanged.
    """
    if _is_format_string(template, words) or template.count("{") != template.count("}"):
        return template
    # A placeholder or an escaped {{word}} is kept, and any other brace is doubled.
    return _PLACEHOLDER_OR_BRACE.sub(lambda match: match["kept"] or match["brace"] * 2, template)


def _is_format_string(template: str, words: Words) -> bool:
    """Return whether each pair of braces in a template is escaped or is a placeholder."""
    try:
        parts = list(Formatter().parse(template))
    except ValueError:
        return False
    for _text, name, format_spec, _conversion in parts:
        if name is None or name in words:
            continue
        if format_spec or not re.fullmatch(_NAME, name):  # This is literal text, such as {a: 1}.
            return False
    return True


def fill(template: str, words: Words) -> str:
    """Replace the placeholders in a text. Raises ValueError."""
    try:
        return _format_string(template, words).format_map(words)
    except (KeyError, ValueError, IndexError, AttributeError, TypeError) as error:
        raise ValueError(next(problems_in([template], words), f"cannot fill in {template!r}: {error}")) from error


def problems_in(templates: Iterable[str], words: Words, later: tuple[str, ...] = ()) -> Iterator[str]:
    """Yield an error for each unknown placeholder, except those that start with one of the prefixes `later`."""
    for template in templates:
        text = _format_string(template, words)
        try:
            names = [name.lstrip("*") for _, name, _, _ in Formatter().parse(text) if name is not None]
        except ValueError:
            names = [""]
        for name in dict.fromkeys(names):
            if not re.fullmatch(_NAME, name):
                yield f"cannot fill in {template!r:.80}; write an unpaired literal brace twice, as {{{{ or }}}}"
            elif name.partition("[")[0] not in words and not name.startswith(later):
                known = [f"{{{word}}}" for word in sorted(words)]
                message = unknown_name_message("placeholder", f"{{{name}}}", known)
                yield f"cannot fill in {template!r:.80}: {message.partition(' There are:')[0]}"
