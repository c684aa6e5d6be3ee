"""Splits SQL into statements, and names transactions by their statements without values.

The text shows only where a transaction can end and what to call it. The server says whether it wrote.
"""

from __future__ import annotations

import re
import zlib
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

SHAPE_LENGTH_MAX: Final = 300
SHAPES_MAX: Final = 50  # in one transaction's name
SEPARATOR: Final = "; "
SHOWN_LENGTH_MAX: Final = 60  # A longer statement is shown by its verbs and tables.


class Kind(Enum):
    """The kinds of statements, each with the pattern of its text. The first match applies."""

    BEGIN = r"begin\b(?! not atomic\b)|start transaction\b|xa (?:start|begin)\b"
    COMMIT_PREPARED = r"commit prepared\b|xa commit\b"
    COMMIT = r"(?:commit|end)\b"
    SAVEPOINT = r"savepoint\b|release\b|rollback (?:\w+ )?to\b"
    ROLLBACK = r"(?:rollback|abort|xa rollback)\b"
    PREPARE_TRANSACTION = r"prepare transaction\b"
    CALL = r"call\b|begin not atomic\b"  # It may commit on its own.
    WRITE = (
        r"(?:insert|update|delete|merge|replace|load (?:data|xml))\b|copy [^ (]+ ?(?:\([^)]*\) ?)?from\b"
        r"|with\b.*[()] ?(?:insert|update|delete|merge)\b"
    )
    INDIRECT = r"(?:do|execute)\b"  # It runs code that is not visible, or takes locks.
    READ = r"(?:select|with|values|explain|copy)\b|\("
    DEFINITION = r"(?:create|alter|drop|truncate|rename|refresh|grant|revoke)\b"
    OTHER = r""


_KIND: Final = re.compile("|".join(f"(?P<{kind.name}>{kind.value})" for kind in Kind), re.I)
_BUILT_IN: Final = (
    r"pg_[\w.]*|current_\w+|json\w*|array\w*|to_\w+|\w+_lock|count|sum|min|max|avg|coalesce|exists|cast|now|version"
    r"|lastval|currval|nextval|set_config|unnest|generate_series|last_insert_id|row_count|found_rows|database"
    r"|distinct|not|lateral|extract|lower|upper|concat"
)
_CALLS_OR_LOCKS: Final = re.compile(
    rf"""\b(?:select|from) (?!(?:{_BUILT_IN}) ?\()[\w."`?]+ ?\(|\bfor (?:no key )?update\b""", re.I
)
_VALUE: Final = re.compile(r"\$\d+|(?<!\w)-?\d[\w.]*|(?<=_)\d[\da-f]+|\b(?:true|false|null|default)\b", re.I)
_CAST: Final = re.compile(r"\? ?::\w+")
_LIST: Final = re.compile(r"\?(?: ?, ?\?)+")
_ROWS: Final = re.compile(r"(\((?:[^()]|\([^()]*+\))*+\))(?: ?, ?\1)+")
_OPTIONS: Final = re.compile(r"^set statement .*? for ", re.I)
_TABLES: Final = re.compile(
    r"""\b(?:(?:insert|replace|merge)(?: ignore)? into|(?<!do )(?<!for )(?<!key )update|delete from"""
    r"""|(?<!distinct )from|join) (?:only )?[a-z_"`][\w."`]*+(?!\()|\binsert into [\w."`]+""",
    re.I,
)
# The semicolons in these belong to a body.
_COMPOUND: Final = re.compile(r"\bbegin (?:not )?atomic\b|^create\b.*\bbegin\b", re.I)


@dataclass(frozen=True, slots=True)
class Statement:
    """One statement. `shape` is its text without comments and values, and `offset` is its position in the query."""

    text: bytes = b""
    shape: str = ""
    kind: Kind = Kind.OTHER
    offset: int = 0

    @property
    def may_write(self) -> bool:
        return self.kind in (Kind.WRITE, Kind.CALL, Kind.INDIRECT, Kind.DEFINITION)

    @property
    def chains(self) -> bool:
        return self.shape.lower().endswith("and chain")


def tokens(*, comment: bytes, string: bytes, name: bytes) -> re.Pattern[bytes]:
    """Return the pattern with which `statements_of` reads a dialect. `name` matches a quoted identifier."""
    return re.compile(b"(?P<comment>%s)|(?P<string>%s)|%s|[();]" % (comment, string, name), re.S)


def statements_of(sql: bytes, dialect: re.Pattern[bytes]) -> list[Statement]:
    """Return the statements of a query, without the empty ones."""
    statements = []
    parts: list[bytes] = []
    start = position = depth = 0
    for token in dialect.finditer(sql):
        parts.append(sql[position : token.start()])
        position = token.end()
        depth += {b"(": 1, b")": -1}.get(token[0], 0)
        if token[0] == b";" and depth == 0:
            statement = _statement(sql[start:position], parts, start)
            if not _COMPOUND.search(statement.shape):
                statements.append(statement)
                parts = []
                start = position
                continue
        parts.append({"comment": b" ", "string": b"?"}.get(token.lastgroup or "", token[0]))
    statements.append(_statement(sql[start:], [*parts, sql[position:]], start))
    return [statement for statement in statements if statement.shape]


def _statement(text: bytes, parts: list[bytes], offset: int) -> Statement:
    shape = _OPTIONS.sub("", " ".join(b"".join(parts).decode(errors="replace").split()))
    for values in (_VALUE, _CAST, _LIST):
        shape = values.sub("?", shape)
    match = _KIND.match(shape)
    assert match and match.lastgroup, "the pattern of Kind.OTHER matches everything"
    kind = Kind[match.lastgroup]
    if kind is Kind.READ and _CALLS_OR_LOCKS.search(shape):
        kind = Kind.INDIRECT
    return Statement(text, _ROWS.sub(r"\1", shape), kind, offset)


def abbreviated(name: str) -> str:
    """Return the name of a transaction with each long statement reduced to its verbs and tables."""
    return SEPARATOR.join(map(_abbreviated_statement, name.split(SEPARATOR)))


def _abbreviated_statement(shape: str) -> str:
    """Reduce a long statement to its verb and the clauses that name tables."""
    clauses = list(dict.fromkeys(_TABLES.findall(shape)))
    if len(shape) <= SHOWN_LENGTH_MAX or not clauses:
        return shape
    verb = [] if shape.startswith(clauses[0]) else [shape.partition(" ")[0]]
    return " … ".join([*verb, *clauses]) + " …"


@dataclass(slots=True)
class Transaction:
    """The statements of a transaction so far."""

    has_written: bool = False
    _writes: dict[str, None] = field(default_factory=dict)
    _others: dict[str, None] = field(default_factory=dict)
    _offered: set[str] = field(default_factory=set)

    def add(self, statement: Statement) -> None:
        if not statement.may_write and statement.kind is not Kind.READ:
            return
        shapes = self._writes if statement.may_write else self._others
        shape = statement.shape
        if len(shape) > SHAPE_LENGTH_MAX:
            start = shape[:SHAPE_LENGTH_MAX]
            tables = "".join(f"{one} " for one in dict.fromkeys(_TABLES.findall(shape)) if one not in start)
            shape = f"{start}... {tables[:SHAPE_LENGTH_MAX]}#{zlib.crc32(shape.encode()):08x}"
        if len(shapes) < SHAPES_MAX:
            shapes[shape] = None

    @property
    def name(self) -> str:
        """Its distinct statements. Plain reads are left out if possible, because caches make them vary."""
        return SEPARATOR.join(self._writes or self._others)

    def has_new_name(self) -> bool:
        """Return True once for each name, so that a statement in a loop is only one place for an error."""
        is_new = self.name not in self._offered
        self._offered.add(self.name)
        return is_new
