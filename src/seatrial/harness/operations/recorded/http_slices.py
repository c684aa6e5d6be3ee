"""Slices a recording of HTTP requests by object, and replaces names, ids and versions by placeholders.

`http_requests` describes the resulting steps. If a request has the id of something outside its object, the request that
created that becomes an earlier step.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote

from msgspec import convert, structs

from seatrial.harness.operations.recorded import http_values
from seatrial.harness.operations.recorded.file import REDACTED, Alteration, Headers, HttpExchange, rows_of
from seatrial.harness.operations.recorded.http_logins import Login, RecordedLogins
from seatrial.harness.operations.recorded.http_requests import KEY, METHOD, PLACEHOLDER, arguments_of
from seatrial.harness.operations.recorded.http_values import MEMBER, SEGMENT, Value, segments_of
from seatrial.harness.operations.recorded.http_versions import Versions, is_version
from seatrial.harness.operations.recorded.library import (
    DECLARED,
    KEPT_STEPS,
    NO_OBJECT,
    STEPS_MAX,
    TOO_LARGE,
    Recorded,
    Slice,
    Understanding,
)
from seatrial.harness.operations.recorded.progress import with_progress
from seatrial.harness.operations.sources import Call

VARIABLE: Final = "{id}"  # in a kind
OWN_ID: Final = "id"
READ_METHODS: Final = ("GET", "HEAD", "OPTIONS")
SLOW_MS: Final = 2000
LITERALS_MAX: Final = 30  # If more words share a place in the paths, those of a single object are its data.
PREREQUISITES_MAX: Final = 4  # of one object
NOT_ABOUT_STATE: Final = frozenset({101, 401, 403, 408, 429, *range(300, 400), *range(500, 1000)})
OTHER_HOST: Final = "name a host"
ODD_METHOD: Final = "have a method that is not a word in upper case"
SLOW: Final = f"took over {SLOW_MS // 1000} s"
WAITING: Final = "wait for a change"
TOO_EARLY: Final = "read an object before its first replayed change"
NAMED_BY_SERVER: Final = "delete an object whose id the server may give to another"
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
    line: int
    fixed: tuple[str, ...]
    shape: list[str]
    path: str
    headers: Headers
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
    understanding, origins, logins = Understanding(), _Origins(), RecordedLogins()
    lines: dict[int, int] = {}  # by the identity of their rows

    def replayable() -> Iterator[HttpExchange]:
        for line, row in rows_of(path, HttpExchange):
            understanding.requests += 1
            reason = objection_to(row)
            if row.status < 400 and reason in (None, SLOW, FAILED):
                logins.add(row)  # A login may well redirect, or take its time.
            if reason:
                understanding.omitted[reason] += 1
            else:
                lines[id(row)] = line
                yield row

    lives = [_Translation(life, origins, lines).steps() for life in _lives(replayable(), rules, understanding, origins)]
    _merge_rare_words(lives)
    slices: list[Slice] = []
    for steps in with_progress(lives, "slicing the recording"):
        slices += _cut(list(_replayed(steps, rules, understanding, logins)))
    understanding.keep(list(_with_further_reads(slices)))
    understanding.objects = len(lives)
    return understanding


def _lives(
    rows: Iterable[HttpExchange], rules: Rules, understanding: Understanding, origins: _Origins
) -> Iterator[_Life]:
    """Yield the requests of each object, from its creation until its deletion."""
    prefixes = sorted((tuple(segments_of(one)[:-1]) for one in rules.objects), key=len, reverse=True)
    lives: dict[_Object, _Life] = {}
    mentions: dict[_Object | str, _Creation] = {}
    for row in rows:
        segments = tuple(segments_of(row.path))
        if (named := _object_in(segments, prefixes)) is None:
            if row.opens_session:
                understanding.altered.update(row.altered)
            else:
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
    if not METHOD.fullmatch(row.method):
        return ODD_METHOD
    text = " ".join([*_texts_of(unquote(row.path), row.headers, row.body), row.binary.decode(errors="replace")])
    if not row.path.startswith("/") or _HOST.search(unquote(text) if "%" in text else text):
        return OTHER_HOST
    if row.ms > SLOW_MS:
        return SLOW
    if row.method in READ_METHODS and _WAITS.search(row.path.partition("?")[2]):  # It blocks in another state.
        return WAITING
    return FAILED if row.status in NOT_ABOUT_STATE else None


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

    def __init__(self, life: _Life, origins: _Origins, lines: Mapping[int, int]) -> None:
        self._life = life
        self._lines = lines
        self._origins = origins
        self._is_named_by_server = bool(life.creation and life.creation.place)
        self._names = {} if self._is_named_by_server else {life.object.name: KEY}
        self._free_name = ""  # for the request that is being translated, if it creates something
        self._steps: list[_Step] = []
        self._prerequisites: dict[int, _Offer | None] = {}  # by the identity of their rows
        self._sent: set[str] = set()
        self._data: set[str] = set()  # the strings in bodies, which are variable parts if a path has them too
        self._offers: dict[str, _Offer] = {}
        self._versions = Versions[_Offer]()
        self._resource = ""  # the path of the request that is being translated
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
        outer_resource, self._resource = self._resource, resource
        if is_of_object:
            rest = [self._in_segment(*pair) for pair in pairwise(["", *segments[len(prefix) + 1 :]])]
            fixed, own = (*prefix, KEY), f"{{@{OWN_ID}}}" if self._is_named_by_server else KEY
            resource = "/".join(["", *prefix, own, *rest]) + "/" * resource.endswith("/")
        else:
            fixed, rest = tuple(segments), []
        path = resource + mark + http_values.in_query(query, self._replacement)
        headers = http_values.in_headers(row.headers, self._replacement)
        body = http_values.in_body(row.body, self._in_body)
        step = _Step(row, self._lines[id(row)], fixed, rest, path, headers, body)
        self._steps.append(step)
        if row.status < 300 and id(row) not in self._prerequisites:
            self._note_response(step, unquote(segments[-1]) if segments else "")
        self._resource = outer_resource
        return step

    def _in_segment(self, previous: str, segment: str) -> str:
        """A segment may be a version, as in /revisions/7."""
        version = self._versions.origin_of(Value(previous, unquote(segment)), self._resource)
        return self._placeholder_of(version) if version else http_values.in_segment(segment, self._replacement)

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
        if version := self._versions.origin_of(value, self._resource):
            return self._placeholder_of(version)
        offer = self._prerequisite(value) or self._offers.get(value.text)
        is_numeric = value.is_number or value.text.isdecimal()
        is_plain_number = is_numeric and not _is_id_field(value.name)  # It may equal an id by chance.
        if offer is None or is_plain_number:
            self._sent.add(value.text)
            return None
        return self._placeholder_of(offer)

    def _placeholder_of(self, offer: _Offer) -> str:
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
        returned = list(_returned(step.row))
        for place, value in reversed(returned):  # The outermost version comes last, and so counts.
            if is_version(value.name):
                self._versions.add(value, self._resource, _Offer(step, place, value.name))
        for place, value in returned:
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
    for steps in with_progress(lives, "naming the requests of the recording"):
        for place, word in {((step.fixed, at), word) for step in steps for at, word in enumerate(step.shape)}:
            users[place][word] += 1
    for step in (step for steps in lives for step in steps):
        for at, word in enumerate(step.shape):
            words = users[step.fixed, at]
            if len(words) > LITERALS_MAX and words[word] == 1:
                step.shape[at] = VARIABLE


def _replayed(steps: Sequence[_Step], rules: Rules, found: Understanding, logins: RecordedLogins) -> Iterator[Recorded]:
    """Yield an object's steps, and count them. A repeated read is yielded once."""
    reads: set[bytes] = set()
    has_change = False
    for step in steps:
        row, kind, is_read = step.row, step.kind, rules.is_read(step.kind)
        if kind in rules.omitted:
            found.omitted[DECLARED] += 1
            found.omitted_kinds.add(kind)
            continue
        (found.reads if is_read else found.changes)[kind] += 1
        arguments = arguments_of(structs.replace(row, path=step.path, headers=step.headers, body=step.body), kind)
        if step.returns:
            arguments["returns"] = step.returns
        if (login := logins.of(row)) and login["operation"] not in found.logins:
            found.logins[login["operation"]] = convert(login, Login).secrets()
        if login:
            arguments["login"] = login
        found.altered.update(_alterations(row, has_login="login" in arguments))
        call = Call(kind, arguments)
        deletes = row.method == "DELETE" and step.fixed[-1:] == (KEY,) and not step.shape
        if deletes:
            found.deletions.setdefault(kind, arguments)
        if deletes and (reason := _objection_to_deletion(step, has_change=has_change)):
            found.omitted[reason] += 1
        elif is_read and not has_change:
            found.omitted[TOO_EARLY] += 1
        elif step.returns or not is_read or call.identity not in reads:
            has_change = True
            reads.update([call.identity] if is_read else [])
            needs = _ids_in(*_texts_of(step.path, step.headers, step.body))
            returns, accepted = frozenset(step.returns), row.status < 300
            yield Recorded(call, is_read, needs, returns, deletes and accepted, step.line, accepted, _variant_of(row))


def _objection_to_deletion(step: _Step, *, has_change: bool) -> str | None:
    if KEY not in step.path.partition("?")[0]:
        return NAMED_BY_SERVER
    return None if has_change else NO_OBJECT


def _texts_of(path: str, headers: Headers, body: str) -> list[str]:
    return [path, *(text for _, text in http_values.pairs_of(headers)), body]


def _alterations(row: HttpExchange, *, has_login: bool) -> set[Alteration]:
    text = " ".join(_texts_of(row.path, row.headers, row.body))
    further = {
        Alteration.CREDENTIAL_HEADER: bool(row.session) and not has_login,
        Alteration.REDACTED: REDACTED in text,
        Alteration.PLACEHOLDER: bool(PLACEHOLDER.search(text)),
    }
    return {*row.altered, *(alteration for alteration, applies in further.items() if applies)}


def _variant_of(row: HttpExchange) -> str:
    """Return the names of a request's headers and parameters, and the type of its body."""
    parameters = (parameter.partition("=")[0] for parameter in row.path.partition("?")[2].split("&"))
    media_type = str(row.headers.get("content-type")).partition(";")[0]
    return " ".join([*row.headers, *parameters, media_type, "binary" if row.binary else "text"])


def _cut(steps: list[Recorded]) -> Iterator[Slice]:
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
    for one, step in with_progress(gets, "counting the reads of the recording"):
        if step.needs <= {OWN_ID} and VARIABLE not in step.kind and not step.returns:
            examples[repr(step.call)] = Recorded(step.call, reads=True, needs=step.needs)
            counts[one[0].kind][repr(step.call)] += 1
    for one in with_progress(slices, "adding reads to the recording"):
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
    arguments = {"path": "" if path == template else path, "login": step.call.arguments.get("login")}
    call = Call(f"GET {template}", {name: value for name, value in arguments.items() if value})
    return Recorded(call, reads=True, needs=_ids_in(path))


def _ids_in(*texts: str) -> frozenset[str]:
    return frozenset(filter(None, PLACEHOLDER.findall(" ".join(texts))))
