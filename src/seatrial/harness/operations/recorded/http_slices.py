"""Slices a recording of HTTP requests by object, and replaces names and ids by placeholders.

A step's operation is its kind, such as "PUT /tables/{key}/rows/{id}". Its arguments are all optional:

    path      the path with its query, if that differs from the kind's
    headers   the headers, apart from those that `json` implies
    json, body, base64    the body
    returns   the place in the response of each id that later steps use: a path in its JSON, or "header:NAME"

In these, {key} stands for the object's fresh name, and {@NAME} for an id. An object that the server names is {@id}.
If a request has the id of something outside its object, the request that created that becomes an earlier step.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote

from seatrial.harness.operations.recorded import http_values
from seatrial.harness.operations.recorded.file import HttpExchange, rows_of
from seatrial.harness.operations.recorded.http_values import MEMBER, SEGMENT, Value, segments_of
from seatrial.harness.operations.recorded.library import (
    DECLARED,
    KEPT_STEPS,
    NO_OBJECT,
    STEPS_MAX,
    TOO_LARGE,
    Library,
    Recorded,
    Slice,
    Understanding,
)
from seatrial.harness.operations.sources import Call
from seatrial.history import Json

KEY: Final = "{key}"
VARIABLE: Final = "{id}"  # in a kind
OWN_ID: Final = "id"
PLACEHOLDER: Final = re.compile(r"\{(?:key|@(?P<id>\w+))\}")
JSON_TYPE: Final = "application/json"
METHOD: Final = re.compile(r"[A-Z][A-Z-]*")
READ_METHODS: Final = ("GET", "HEAD", "OPTIONS")
SLOW_MS: Final = 2000
LITERALS_MAX: Final = 30  # If more words share a place in the paths, those of a single object are its data.
PREREQUISITES_MAX: Final = 4  # of one object
NOT_ABOUT_STATE: Final = frozenset({101, 401, 403, 408, 429, *range(300, 400), *range(500, 1000)})
OTHER_HOST: Final = "name a host"
SLOW: Final = f"took over {SLOW_MS // 1000} s"
WAITING: Final = "wait for a change"
FAILED: Final = "failed, or were redirected or not authorized"
_HOST: Final = re.compile(r"[a-z]:\\?/\\?/|(?:localhost|\d\.\d{1,3}\.\d{1,3}\.\d{1,3}|\.[a-z]{2,}|\]):\d{2,5}\b", re.I)
_WAITS: Final = re.compile(r"\b(?:wait|watch|long-?poll)\b", re.IGNORECASE)  # in the query of a read
_ID_FIELD: Final = re.compile(r"(?:.*[_-])?(?i:ids?)|.*[a-z]I[dD]s?")
_ID_TEXT: Final = re.compile(r"(?=.*\d)[!-~]{2,200}|[!-~]{12,200}")
_NAME_FIELD: Final = re.compile(r"(?:user)?name|slug", re.IGNORECASE)
_ID_SUFFIX: Final = re.compile(r"[_-]?ids?$")
_NOT_A_WORD: Final = re.compile(r"[^A-Za-z_-]")


@dataclass(frozen=True)
class Rules:
    """The settings of a system's file that decide how its recording is sliced.

    Attributes:
        objects: The paths of objects, each of which ends in {key}.
        reads, changes: The kinds of request that are not what their method suggests.
    """

    objects: tuple[str, ...]
    omitted: frozenset[str] = frozenset()
    reads: frozenset[str] = frozenset()
    changes: frozenset[str] = frozenset()

    def is_read(self, kind: str) -> bool:
        return kind in self.reads or (kind.partition(" ")[0] in READ_METHODS and kind not in self.changes)


class _Object(NamedTuple):
    prefix: tuple[str, ...]  # the segments before its name
    name: str


class _Creation(NamedTuple):
    """A request outside any object that mentions a name. `place` is set if only its response does.

    It `is_indirect` unless the name is in the outermost field such as `id`, or `order_id` for /orders.
    """

    row: HttpExchange
    place: str = ""
    is_indirect: bool = True


class _Origins:
    """The requests outside any object that have returned an id."""

    def __init__(self) -> None:
        self._by_id: dict[tuple[str, str], _Creation] = {}

    def add(self, row: HttpExchange, names: Mapping[str, _Creation]) -> None:
        """Only the response's own id counts, or else its outermost one, and only if the server chose it."""
        ids = [value for _, value in _returned(row) if _is_id_field(value.name)] if names else []
        own = (value for value in ids if value.text in names and not names[value.text].is_indirect)
        value = next(own, ids[0] if ids else None)
        if value and (creation := names.get(value.text)) and creation.place:
            self._by_id.setdefault(self._key("".join(segments_of(row.path)[-1:]), value.text), creation)

    def of(self, value: Value) -> _Creation | None:
        return self._by_id.get(self._key(_noun_of(value), value.text)) if self._by_id else None

    @staticmethod
    def _key(noun: str, text: str) -> tuple[str, str]:
        """Many things have the same number, so its field must also name their type, as `user_id` does for /users."""
        return noun.lower().removesuffix("s") if text.isdecimal() else "", text


@dataclass(slots=True)
class _Life:
    object: _Object
    creation: _Creation | None
    rows: list[HttpExchange] = field(default_factory=list)
    deletion: HttpExchange | None = None


@dataclass(slots=True, eq=False)
class _Step:
    """A request with placeholders. Its kind has its method, the `fixed` segments and the `shape` of the rest."""

    row: HttpExchange
    fixed: tuple[str, ...]
    shape: list[str]
    path: str
    headers: dict[str, str]
    body: str
    returns: dict[str, str] = field(default_factory=dict)

    @property
    def kind(self) -> str:
        return f"{self.row.method} /{'/'.join((*self.fixed, *self.shape))}"


def http_slices_of(path: Path, rules: Rules) -> Understanding:
    """Raises ValueError."""
    return _slices_of(path, rules, path.stat().st_mtime_ns if path.exists() else 0)


@lru_cache(maxsize=1)
def _slices_of(path: Path, rules: Rules, _modified: int) -> Understanding:
    understanding, origins = Understanding(), _Origins()
    lives = [_Translation(life, origins).steps() for life in _lives(path, rules, understanding, origins)]
    _merge_rare_words(lives)
    slices: list[Slice] = []
    for steps in lives:
        slices += _cut(list(_replayed(steps, rules, understanding)))
    understanding.library = Library(_with_further_reads(slices))
    understanding.objects = len(lives)
    return understanding


def _lives(path: Path, rules: Rules, understanding: Understanding, origins: _Origins) -> Iterator[_Life]:
    """Yield the requests of each object, from its creation until its deletion."""
    prefixes = sorted((tuple(segments_of(one)[:-1]) for one in rules.objects), key=len, reverse=True)
    lives: dict[_Object, _Life] = {}
    mentions: dict[_Object | str, _Creation] = {}
    for _, row in rows_of(path, HttpExchange):
        understanding.requests += 1
        if reason := objection_to(row):
            understanding.omitted[reason] += 1
            continue
        segments = tuple(segments_of(row.path))
        if (named := _object_in(segments, prefixes)) is None:
            understanding.omitted[NO_OBJECT] += 1
            origins.add(row, names := dict(creations_by(row)))
            for name, creation in names.items():
                mentions[name], mentioned = creation, _Object(segments, name)
                known = lives[mentioned].creation if mentioned in lives else mentions.get(mentioned)
                if not (creation.is_indirect and known and not known.is_indirect):  # as in {"id": 2, "owner_id": 1}
                    mentions[mentioned] = creation
            continue
        is_root = len(segments) == len(named.prefix) + 1
        if named in lives and named in mentions:  # It was created again, perhaps after a reset of the whole server.
            yield lives.pop(named)
        if named not in lives:
            found = mentions.pop(named, None) or mentions.get(named.name)
            if not (found or is_accepted_change(row)):
                understanding.omitted[NO_OBJECT] += 1
                continue
            mentions.pop(named.name, None)
            understanding.omitted -= Counter([NO_OBJECT] if found else [])
            lives[named] = _Life(named, found)
        if is_root and row.method == "DELETE" and row.status < 300:
            lives[named].deletion = row
            yield lives.pop(named)
        else:
            lives[named].rows.append(row)
    yield from lives.values()


def objection_to(row: HttpExchange) -> str | None:
    """Return why a request must not be replayed. With an address in it, the server might connect to that host."""
    if row.is_cut:
        return TOO_LARGE
    texts = (unquote(row.path), *row.headers.values(), row.body, row.binary.decode(errors="replace"))
    text = " ".join(texts)
    if not row.path.startswith("/") or _HOST.search(unquote(text) if "%" in text else text):
        return OTHER_HOST
    if row.ms > SLOW_MS:
        return SLOW
    if row.method in READ_METHODS and _WAITS.search(row.path.partition("?")[2]):  # It blocks in another state.
        return WAITING
    return FAILED if row.status in NOT_ABOUT_STATE or not METHOD.fullmatch(row.method) else None


def is_accepted_change(row: HttpExchange) -> bool:
    return row.method not in READ_METHODS and row.status < 300


def _object_in(segments: tuple[str, ...], prefixes: Sequence[tuple[str, ...]]) -> _Object | None:
    """A segment that begins with an underscore is an endpoint, as in /_search."""
    for prefix in prefixes:
        if len(segments) > len(prefix) and segments[: len(prefix)] == prefix:
            name = unquote(segments[len(prefix)])
            return _Object(prefix, name) if name and not name.startswith("_") else None
    return None


def creations_by(row: HttpExchange) -> Iterator[tuple[str, _Creation]]:
    """Yield the names of the objects that a request may have created. A later entry for a name takes precedence."""
    if not is_accepted_change(row) or row.method == "DELETE":
        return
    ids = [(place, value) for place, value in _returned(row) if _may_be_id(value)]
    yield from ((value.text, _Creation(row, place)) for place, value in reversed(ids))
    nouns = "", "".join(segments_of(row.path)[-1:]).lower().removesuffix("s")
    own = [(place, value) for place, value in ids if _is_id_field(value.name) and _noun_of(value) in nouns][:1]
    yield from ((value.text, _Creation(row, place, is_indirect=False)) for place, value in own)
    sent: list[Value] = []
    http_values.in_query(row.path.partition("?")[2], sent.append)
    http_values.in_body(row.body, sent.append)
    yield from ((value.text, _Creation(row)) for value in sent if value.name != MEMBER and not value.is_number)


def _noun_of(id_field: Value) -> str:
    return _ID_SUFFIX.sub("", id_field.name.lower())


def _returned(row: HttpExchange) -> Iterator[tuple[str, Value]]:
    return http_values.returned_values(http_values.json_or_none(row.response), row.response_headers)


def _may_be_id(value: Value) -> bool:
    if _is_id_field(value.name):
        return bool(value.text)
    return not value.text.lstrip("-").isdecimal() and bool(_ID_TEXT.fullmatch(value.text))


@lru_cache(maxsize=4096)
def _is_id_field(name: str) -> bool:
    return name == SEGMENT or bool(_ID_FIELD.fullmatch(name))


@dataclass(slots=True)
class _Offer:
    """A value that a response had before any request. It gets its `id` when a request uses it."""

    step: _Step
    place: str
    field: str
    id: str = ""


class _Translation:
    """The replacement of one object's name and ids."""

    def __init__(self, life: _Life, origins: _Origins) -> None:
        self._life = life
        self._origins = origins
        self._is_named_by_server = bool(life.creation and life.creation.place)
        self._names = {} if self._is_named_by_server else {life.object.name: KEY}
        self._free_name = ""  # for the request that is being translated, if it creates something
        self._steps: list[_Step] = []
        self._prerequisites: dict[int, _Offer | None] = {}  # by the identity of their rows
        self._sent: set[str] = set()
        self._data: set[str] = set()  # the strings in bodies, which are variable parts if a path has them too
        self._offers: dict[str, _Offer] = {}
        self._ids = Counter([OWN_ID] if self._is_named_by_server else [])

    def steps(self) -> list[_Step]:
        life, steps = self._life, self._steps
        if life.creation:
            step = self._add_creation(life.creation.row, KEY if self._is_named_by_server else "")
            if self._is_named_by_server:
                step.returns[OWN_ID] = life.creation.place
                self._offers[life.object.name] = _Offer(step, life.creation.place, OWN_ID, OWN_ID)
        for row in (*life.rows, *filter(None, [life.deletion])):
            self._add(row)
        for step in steps:
            step.shape = [VARIABLE if self._is_variable(part) else part for part in step.shape]
        return steps

    def _is_variable(self, segment: str) -> bool:
        return segment in self._data or bool(_NOT_A_WORD.search(segment))

    def _add_creation(self, row: HttpExchange, free_name: str) -> _Step:
        outer_name, self._free_name = self._free_name, free_name
        step = self._add(row, is_of_object=False)
        self._free_name = outer_name
        return step

    def _add(self, row: HttpExchange, *, is_of_object: bool = True) -> _Step:
        resource, mark, query = row.path.partition("?")
        segments, prefix = segments_of(resource), self._life.object.prefix
        if is_of_object:
            rest = [http_values.in_segment(part, self._replacement) for part in segments[len(prefix) + 1 :]]
            fixed, own = (*prefix, KEY), f"{{@{OWN_ID}}}" if self._is_named_by_server else KEY
            resource = "/".join(["", *prefix, own, *rest]) + "/" * resource.endswith("/")
        else:
            fixed, rest = tuple(segments), []
        path = resource + mark + http_values.in_query(query, self._replacement)
        headers = http_values.in_headers(row.headers, self._replacement)
        step = _Step(row, fixed, rest, path, headers, http_values.in_body(row.body, self._in_body))
        self._steps.append(step)
        if row.status < 300 and id(row) not in self._prerequisites:
            self._note_response(step, unquote(segments[-1]) if segments else "")
        return step

    def _in_body(self, value: Value) -> str | None:
        if value.name != MEMBER:
            self._data.add(value.text.rpartition("/")[2])
        # A server that numbers its objects often also wants their names to be unique.
        is_name = self._free_name and not value.is_number and _NAME_FIELD.fullmatch(value.name)
        if is_name and value.text not in self._names:
            self._names[value.text], self._free_name = self._free_name, ""
        return self._replacement(value)

    def _replacement(self, value: Value) -> str | None:
        if value.text in self._names and value.name != MEMBER and not value.is_number:
            return self._names[value.text]
        offer = self._prerequisite(value) or self._offers.get(value.text)
        is_numeric = value.is_number or value.text.isdecimal()
        is_plain_number = is_numeric and not _is_id_field(value.name)  # It may equal an id by chance.
        if offer is None or is_plain_number:
            self._sent.add(value.text)
            return None
        if not offer.id:
            name = re.sub(r"[^a-z]", "", offer.field.lower()) or OWN_ID
            self._ids[name] += 1
            offer.id = name if self._ids[name] == 1 else f"{name}{self._ids[name]}"
            offer.step.returns[offer.id] = offer.place
        return f"{{@{offer.id}}}"

    def _prerequisite(self, value: Value) -> _Offer | None:
        """If a value is the id of something outside the object, give the object its own copy of that."""
        origin, own = self._origins.of(value), self._life.creation
        if origin is None or (own and origin.row is own.row):
            return None
        known, identity = self._prerequisites, id(origin.row)
        if identity not in known and len(known) < PREREQUISITES_MAX:
            known[identity] = None  # Two requests may refer to each other's ids.
            step = self._add_creation(origin.row, f"{KEY}x{len(known)}")
            known[identity] = _Offer(step, origin.place, "other")
        return known.get(identity)

    def _note_response(self, step: _Step, addressed: str) -> None:
        """Objects of different types can have the same number, so the one that was created last counts."""
        offers: dict[str, _Offer] = {}
        for place, value in _returned(step.row):
            self._data.add(value.text.rpartition("/")[2])
            if not _may_be_id(value):
                continue
            is_unseen = value.text not in self._sent and value.text not in self._offers
            is_numeric_id = value.text.isdecimal() and value.name.lower() == OWN_ID
            numbers_new_object = is_numeric_id and step.row.method == "POST" and value.text != addressed
            if is_unseen or numbers_new_object:
                offers.setdefault(value.text, _Offer(step, place, value.name))
        self._offers |= offers


def _merge_rare_words(lives: Sequence[Sequence[_Step]]) -> None:
    users: defaultdict[tuple[object, int], Counter[str]] = defaultdict(Counter)
    for steps in lives:
        for place, word in {((step.fixed, at), word) for step in steps for at, word in enumerate(step.shape)}:
            users[place][word] += 1
    for step in (step for steps in lives for step in steps):
        for at, word in enumerate(step.shape):
            words = users[step.fixed, at]
            if len(words) > LITERALS_MAX and words[word] == 1:
                step.shape[at] = VARIABLE


def _replayed(steps: Sequence[_Step], rules: Rules, understanding: Understanding) -> Iterator[Recorded]:
    """Yield an object's steps without its deletion, and count them. A repeated read is omitted."""
    reads: set[tuple[str, str, str]] = set()
    for step in steps:
        kind, is_read = step.kind, rules.is_read(step.kind)
        if kind in rules.omitted:
            understanding.omitted[DECLARED] += 1
            understanding.omitted_kinds.add(kind)
            continue
        (understanding.reads if is_read else understanding.changes)[kind] += 1
        if is_read and not step.returns:
            if (request := (kind, step.path, step.body)) in reads:
                continue
            reads.add(request)
        arguments = _arguments_of(step)
        if step.row.method == "DELETE" and step.fixed[-1:] == (KEY,) and not step.shape:
            understanding.deletions.setdefault(kind, arguments)
            continue
        needs = _ids_in(step.path, step.body, *step.headers.values())
        yield Recorded(Call(kind, arguments), is_read, needs, frozenset(step.returns))


def _arguments_of(step: _Step) -> dict[str, Json]:
    headers = dict(step.headers)
    is_json = bool(step.body) and headers.get("content-type") == JSON_TYPE
    if is_json:
        del headers["content-type"]
    arguments: Mapping[str, Json] = {
        "path": "" if step.path == step.kind.partition(" ")[2] else step.path,
        "headers": headers,
        "json" if is_json else "body": step.body,
        "base64": b64encode(step.row.binary).decode(),
        "returns": step.returns,
    }
    return {name: value for name, value in arguments.items() if value}


def _cut(steps: list[Recorded]) -> Iterator[Slice]:
    while steps and steps[0].reads:
        del steps[0]
    if steps:
        yield steps[:STEPS_MAX]
    for start in range(STEPS_MAX, len(steps), STEPS_MAX - KEPT_STEPS):
        yield [*steps[:KEPT_STEPS], *steps[start : start + STEPS_MAX - KEPT_STEPS]]


def _with_further_reads(slices: Sequence[Slice]) -> Iterator[Slice]:
    """Add the reads that a test may have omitted, if other tests have sent their kind.

    Each PUT gets a GET of its path. A slice that still has no GET gets the most frequent one of similar slices.
    """
    gets = [(one, step) for one in slices for step in one if _is_get(step)]
    kinds = {step.kind for _, step in gets}
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)  # by the first kind of a slice
    examples: dict[str, Recorded] = {}
    for one, step in gets:
        if step.needs <= {OWN_ID} and VARIABLE not in step.kind and not step.returns:
            examples[repr(step.call)] = step
            counts[one[0].kind][repr(step.call)] += 1
    for one in slices:
        steps = [*one, *(read for read in map(_get_after, one) if read and read.kind in kinds and read not in one)]
        borrowed = [] if any(map(_is_get, steps)) else counts[one[0].kind].most_common(1)
        yield [*steps, *(examples[text] for text, _ in borrowed)]


def _is_get(step: Recorded) -> bool:
    return step.reads and not step.kind.startswith(("HEAD", "OPTIONS"))


def _get_after(step: Recorded) -> Recorded | None:
    method, _, template = step.kind.partition(" ")
    if method != "PUT":
        return None
    path = step.call.arguments.get("path", template).partition("?")[0]
    call = Call(f"GET {template}", {} if path == template else {"path": path})
    return Recorded(call, reads=True, needs=_ids_in(path))


def _ids_in(*texts: str) -> frozenset[str]:
    return frozenset(filter(None, PLACEHOLDER.findall(" ".join(texts))))
