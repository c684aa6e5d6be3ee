"""Describes which outputs a Kafka application should produce, and extracts ids and values from its records."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from seatrial.applications.feed import takes_requests
from seatrial.history import Json
from seatrial.inputs.suggestions import unknown_name_message

# Functions of a record are passed aiokafka's ConsumerRecord, whose key, value and header values are bytes.
Identify: TypeAlias = Callable[[Any], Any]
Expect: TypeAlias = Callable[[Any], Any] | Mapping[str, Collection[Any]] | Collection[Any]
Results: TypeAlias = Callable[[], Any] | Mapping[Any, Any] | Collection[Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """A description of an application: its topics, its consumer group and the outputs that it should produce.

    The fields are the arguments of `ScenarioCluster.check_application`. Raises ValueError if they are invalid.
    """

    inputs: tuple[str, ...]
    outputs: tuple[str, ...]
    group: str | None = None
    id: str | Identify = "value"
    output_id: str | Identify | None = None
    expect: Expect | None = None
    results: Results | str | None = None
    final: Mapping[Any, Any] | None = None
    final_key: str | Identify = "key"
    final_value: str | Identify = "value"
    exactly_once: bool = False
    settle_s: float = 10.0
    pending: str | int | Callable[[], Any] | None = None
    ignore: Collection[str] = ()
    of_requests: bool = False  # whether the inputs are the requests of a feed
    further_results: Sequence[str | Callable[[], Any]] = ()  # Only an exploration has these two.
    check: Callable[[], Any] | None = None

    @classmethod
    def of(cls, input: Any, output: Any, exactly_once: bool | None, **fields: Any) -> Shape:
        of_requests = input is None or takes_requests(input)
        fields |= {"of_requests": of_requests, "exactly_once": of_requests if exactly_once is None else exactly_once}
        return cls(inputs=() if of_requests else as_topics(input), outputs=as_topics(output), **fields)

    @classmethod
    def of_exploration(cls, results: Any, **fields: Any) -> Shape:
        """Return the shape of an application whose request is explored.

        `results` is one source of results (a query or a function), a list of them, or None.
        """
        is_single = isinstance(results, str) or callable(results)
        sources = [results] if is_single else list(results or ())
        first = sources[0] if sources else None
        return cls.of(input=None, output=None, exactly_once=None, results=first, further_results=sources[1:], **fields)

    @property
    def sources(self) -> list[Any]:
        """All sources of results. Each must show the effect of a request once."""
        return [] if self.results is None else [self.results, *self.further_results]

    def __post_init__(self) -> None:
        has_results = self.results is not None or self.check is not None
        if self.of_requests:
            if self.outputs or (self.group, self.expect, self.final) != (None, None, None):
                raise ValueError("`output`, `group`, `expect` and `final` require input topics")
            if not has_results or isinstance(self.results, Mapping):
                raise ValueError("`results` must be a SQL query, a function or a list, with each effect's request")
            if isinstance(self.ignore, str) or not all(self.ignore):
                raise ValueError("`ignore` takes a list of parts of statements, none of which is empty")
        elif self.pending is not None or self.ignore:
            raise ValueError("`pending` and `ignore` apply only to requests")
        elif not self.inputs:
            raise ValueError("name at least one input topic")
        if bool(self.outputs) == has_results:
            raise ValueError("give either the output topics, or `results` with the ids that reached the sink")
        if self.final is not None and self.expect is not None:
            raise ValueError("`final` and `expect` cannot be combined: check them in two calls")
        if isinstance(self.expect, str | bytes) or (isinstance(self.results, str | bytes) and self.inputs):
            raise ValueError("`expect` and `results` take a list of ids, not a single string")
        if not 0 <= self.settle_s <= 86_400:
            raise ValueError(f"settle_s must be between 0 and 86400, not {self.settle_s}")
        for how in (self.id, self.output_id or self.id, self.final_key, self.final_value):
            extractor(how)
        if isinstance(self.expect, Mapping):
            self._check_topics(self.expect)

    def _check_topics(self, topics: Collection[str]) -> None:
        for topic in topics:
            if topic not in self.outputs:
                raise ValueError(f"expect: {unknown_name_message('output topic', topic, self.outputs)}")

    def router(self) -> Callable[[Any, str], Collection[str] | None]:
        """Return a function `route(record, id)` that says where an input record must have an output.

        `route` returns the names of the output topics, or None if any one output topic will do. An empty result means
        that the record should have no output.
        """
        expect = self.expect
        if expect is None:
            return lambda record, id: None
        if callable(expect):
            return lambda record, id: self._routes(expect(record))
        if isinstance(expect, Mapping):
            by_topic = {topic: set(map(as_id, ids)) for topic, ids in expect.items()}
            return lambda record, id: [topic for topic, ids in by_topic.items() if id in ids]
        wanted = set(map(as_id, expect))
        return lambda record, id: None if id in wanted else ()

    def _routes(self, decision: Any) -> Collection[str] | None:
        if not decision:
            return ()
        if not isinstance(decision, str | list | tuple | set | frozenset):
            return None
        topics = as_topics(decision)
        self._check_topics(topics)
        return topics


def as_topics(names: str | Collection[str] | None) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(dict.fromkeys(names or ()))


def as_id(value: Any) -> str:
    """Return the text by which ids are compared, so that 17, "17", b"17" and the SQL row (17,) are equal."""
    if isinstance(value, tuple | list) and len(value) == 1:
        return as_id(value[0])
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    is_json = isinstance(value, bool | dict | list | tuple | None)
    return json.dumps(value, default=str, sort_keys=True) if is_json else str(value)


def as_value(value: Any) -> Json:
    """Normalize a key's expected or actual last value for comparison. Bytes are converted to text."""
    return as_id(value) if isinstance(value, bytes) else value


def extractor(how: str | Identify) -> Identify:
    """Return a function that extracts one part of a Kafka record.

    `how` is `value`, `key`, `header:NAME` or `json:FIELD`. If it is already a function, it is returned unchanged.
    Raises ValueError for any other string.
    """
    if not isinstance(how, str):
        return how
    kind, _, name = how.partition(":")
    if how in ("value", "key"):
        return lambda record: getattr(record, how)
    if kind == "header" and name:
        return lambda record: next((value for key, value in record.headers if key == name), None)
    if kind == "json" and name:
        return lambda record: _field(json.loads(record.value), name)
    raise ValueError(f"a record is identified by value, key, header:NAME or json:FIELD, not by {how!r}")


def _field(document: Any, path: str) -> Any:
    """Return a field. In `order.id`, the dot descends into an object unless a field has that whole name."""
    if path in document or "." not in path:
        return document[path]
    first, _, rest = path.partition(".")
    return _field(document[first], rest)


def extract(how: Identify, record: Any, what: str) -> Any:
    """Return `how(record)`, which extracts one part of a Kafka record, such as its id.

    If that fails or returns None, raise ValueError with the record's location. `what` names the part in the message.
    """
    try:
        if (found := how(record)) is None:
            raise ValueError("it is missing")
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        where = f"{record.topic}/{record.partition} at offset {record.offset}"
        raise ValueError(f"the record in {where} has no {what}: {error!r}") from error
    return found
