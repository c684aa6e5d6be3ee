"""The registry of names: every anomaly, broken rule, reason for UNKNOWN, label and key of a system file.

The entries are in the TOML files beside this module, and their texts are Markdown. `seatrial docs NAME`, `seatrial list
anomalies`, the reference pages, the schema and the reports all read them.

Invariant: each name that Seatrial's own code can print has an entry. tests/text/test_names.py enforces this.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import TypeVar

import msgspec


class Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A name with its explanation. `aliases` are further names with the same one."""

    name: str
    section: str = ""
    aliases: tuple[str, ...] = ()

    @property
    def names(self) -> tuple[str, ...]:
        return self.name, *self.aliases

    def is_called(self, name: str) -> bool:
        return name in self.names

    def paragraphs(self) -> list[tuple[str, str]]:
        """Return each part of the explanation with its heading. The first part has none."""
        raise NotImplementedError


class AnomalyEntry(Entry, frozen=True, kw_only=True):
    """An anomaly.

    Attributes:
        observed: What Seatrial saw. Its first sentence must make sense alone.
        causes: The usual causes in the system.
        imitations: The mistakes in a client or a system file that give the same anomaly.
        switch: The key or option that switches the check off.
    """

    observed: str
    causes: str
    imitations: str
    switch: str

    def paragraphs(self) -> list[tuple[str, str]]:
        return [
            ("", self.observed),
            ("Usual causes", self.causes),
            ("Mistakes that imitate it", self.imitations),
            ("To switch it off", self.switch),
        ]


class RuleEntry(Entry, frozen=True, kw_only=True):
    """A rule of replication. `debugged` is the node that `seatrial debug` opens if the rule is broken."""

    observed: str
    debugged: str

    def paragraphs(self) -> list[tuple[str, str]]:
        return [("", self.observed), ("The node that `seatrial debug` opens", self.debugged)]


class LabelEntry(Entry, frozen=True, kw_only=True):
    """A verdict, or a label of a summary."""

    meaning: str

    def paragraphs(self) -> list[tuple[str, str]]:
        return [("", self.meaning)]


class DoubtEntry(Entry, frozen=True, kw_only=True):
    """A reason for UNKNOWN, by the subject or the kind of its doubt. Without a `remedy`, each message has its own."""

    meaning: str
    remedy: str = ""

    def paragraphs(self) -> list[tuple[str, str]]:
        return [("", self.meaning), ("Remedy", self.remedy and f"{self.remedy[0].upper()}{self.remedy[1:]}.")]


class KeyEntry(Entry, frozen=True, kw_only=True):
    """A key of a system file. Its name is its path, in which `*` stands for a name that the user chooses.

    Attributes:
        default: What applies without the key, if the schema's default does not say that.
        values: The values that it accepts. The schema supplies this.
        option: The name of the option that sets it too, if there is one.
        example: Lines of TOML.
    """

    meaning: str
    default: str = ""
    values: str = ""
    option: str = ""
    example: str = ""

    def is_called(self, name: str) -> bool:
        """Return whether `name` is the key's path or the end of it, such as `digest` for `status.digest`."""
        given = name.strip("[]").split(".")
        ends = (path.split(".")[-len(given) :] for path in self.names)
        return any(
            len(end) == len(given) and all(part in ("*", word) for part, word in zip(end, given, strict=True))
            for end in ends
        )

    def paragraphs(self) -> list[tuple[str, str]]:
        example = self.example and f"```toml\n{self.example}\n```"
        option = self.option and f"`--option {self.option}=VALUE`"
        facts = [("Value", self.values), ("Default", self.default), ("Without a system file", option)]
        return [("", self.meaning), *facts, ("", example)]


Kind = TypeVar("Kind", bound=Entry)


@cache
def anomalies() -> Sequence[AnomalyEntry]:
    return tuple(_load("anomalies.toml", AnomalyEntry))


@cache
def rules() -> Sequence[RuleEntry]:
    return tuple(_load("rules.toml", RuleEntry))


@cache
def labels() -> Sequence[LabelEntry]:
    return tuple(_load("labels.toml", LabelEntry))


@cache
def doubts() -> Sequence[DoubtEntry]:
    return tuple(_load("doubts.toml", DoubtEntry))


@cache
def system_keys() -> Sequence[KeyEntry]:
    return tuple(_load("keys.toml", KeyEntry))


def _load(file: str, kind: type[Kind]) -> Iterator[Kind]:
    """Yield the entries of a file. The other fields of a section are defaults for its entries."""
    for section in tomllib.loads(Path(__file__).with_name(file).read_text(encoding="utf-8"))["section"]:
        entries, title = section.pop("names"), section.pop("title")
        for name, fields in entries.items():
            yield msgspec.convert(section | fields | {"name": name, "section": title}, kind)


def by_name(entries: Iterable[Kind]) -> Mapping[str, Kind]:
    """Return the entries by each of their names."""
    return {name: entry for entry in entries for name in entry.names}


def first_sentence(text: str) -> str:
    return re.split(r"(?<=\.) (?=[A-Z`])", text, maxsplit=1)[0]


def as_markdown(entry: Entry) -> str:
    """Return an entry's explanation, without a heading."""
    parts = [f"**{heading}:** {text}" if heading else text for heading, text in entry.paragraphs() if text]
    others = ", ".join(f"`{name}`" for name in entry.aliases)
    return "\n\n".join([*parts, *([f"**Also applies to:** {others}"] if others else [])])
