"""The catalog of toxic types, the settings of one toxic, and their JSON parsing.

The JSON formats and defaults are Toxiproxy's. There are two extensions: additional toxic types, and the field `caller`,
which restricts a toxic to the connections of one node. Toxiproxy clients see them only if they use them. An unknown
attribute is rejected, whereas Toxiproxy ignores it and reports success.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from seatrial.env import Rng
from seatrial.harness.proxy import toxics_delay, toxics_destructive
from seatrial.harness.proxy.counters import ToxicCounters
from seatrial.harness.proxy.errors import bad_request_body, invalid_stream, invalid_toxic_type
from seatrial.harness.proxy.json_bodies import describe, fields_of, json_object, read_string
from seatrial.harness.proxy.sql_session import DROP_REQUEST, DROP_RESPONSE, REQUEST_ERROR
from seatrial.harness.proxy.stages import Host, Stage

STREAMS = ("upstream", "downstream")
FIELDS = ("name", "type", "stream", "toxicity", "attributes", "caller")


class ToxicType(NamedTuple):
    """A toxic's stage class and its attribute defaults. An integer default allows only integers."""

    stage: type[Stage]
    defaults: Mapping[str, int | float]
    ours: bool = False


TYPES: Mapping[str, ToxicType] = {
    "noop": ToxicType(Stage, {}),
    "latency": ToxicType(toxics_delay.Latency, {"latency": 0, "jitter": 0}),
    "bandwidth": ToxicType(toxics_delay.Bandwidth, {"rate": 0}),
    "slow_close": ToxicType(toxics_delay.SlowClose, {"delay": 0}),
    "timeout": ToxicType(toxics_destructive.Timeout, {"timeout": 0}),
    "reset_peer": ToxicType(toxics_destructive.ResetPeer, {"timeout": 0}),
    "slicer": ToxicType(toxics_delay.Slicer, {"average_size": 0, "size_variation": 0, "delay": 0}),
    "limit_data": ToxicType(toxics_destructive.LimitData, {"bytes": 0}),
    "hold": ToxicType(toxics_delay.Hold, {}, ours=True),
    "clog": ToxicType(toxics_delay.Clog, {"duration": 1000, "interval": 0}, ours=True),
    "stall": ToxicType(toxics_delay.Stall, {"probability": 0.0, "duration": 200}, ours=True),
    "corrupt": ToxicType(toxics_destructive.Corrupt, {"bytes": 0}, ours=True),
    "half_open": ToxicType(toxics_destructive.HalfOpen, {}, ours=True),
    # A connection's `SqlSession` applies these, because they need both of its directions.
    DROP_RESPONSE: ToxicType(Stage, {"count": 1}, ours=True),
    DROP_REQUEST: ToxicType(Stage, {"count": 1}, ours=True),
    REQUEST_ERROR: ToxicType(Stage, {"count": 1, "error": 0}, ours=True),
}


class Toxic:
    """One toxic of one proxy.

    `ordinal` is a serial number that is part of the toxic's random seed. A toxic that is removed and added again gets a
    new number, and so makes different random choices.
    """

    def __init__(
        self,
        *,
        name: str,
        type_name: str,
        stream: str,
        toxicity: float,
        attributes: dict[str, int | float],
        caller: str | None,
    ) -> None:
        assert type_name in TYPES, type_name
        assert stream in STREAMS, stream
        self.name = name
        self.type_name = type_name
        self.stream = stream
        self.toxicity = toxicity
        self.attributes = attributes
        self.caller = caller
        self.ordinal = 0
        self.strikes = 0  # the number of SQL requests that it has affected
        self.counters = ToxicCounters()

    def acts_on(self, *, rng: Rng, connection: int, caller: str | None) -> bool:
        """Return whether the toxic applies to this connection, which the node `caller` has opened.

        It applies if a random number is below its `toxicity`. That number is fixed for each connection, so an update of
        the toxicity does not draw it again.
        """
        if self.caller is not None and self.caller != caller:
            return False
        # Skip the random number for the usual toxicity of 1, because it costs a few microseconds.
        return self.toxicity >= 1 or self._rng(rng, connection).child("toxicity").random() < self.toxicity

    def stage(self, *, rng: Rng, connection: int, host: Host) -> Stage:
        return TYPES[self.type_name].stage(self, host, self._rng(rng, connection))

    def _rng(self, rng: Rng, connection: int) -> Rng:
        return rng.child(f"{self.name}/{self.ordinal}/{connection}")

    def update(self, body: object) -> bool:
        """Update `attributes` and `toxicity` from a JSON object, and return whether an attribute changed.

        `name`, `type`, `stream` and `caller`, which clients also send, are ignored. Raises ApiError and changes nothing
        if the body is invalid.
        """
        fields = toxic_fields(self.type_name, body)
        before = self.attributes
        attributes = read_attributes(self.type_name, fields, before)
        self.toxicity = read_toxicity(fields, self.toxicity)
        self.attributes = attributes
        return attributes != before

    def as_json(self) -> dict[str, Any]:
        shown: dict[str, Any] = {
            "attributes": self.attributes,
            "name": self.name,
            "type": self.type_name,
            "stream": self.stream,
            "toxicity": self.toxicity,
        }
        if self.caller is not None:
            shown["caller"] = self.caller
        return shown


def toxic_from_json(body: object) -> Toxic:
    """Parse the body of `POST /proxies/{proxy}/toxics`. Raises ApiError that says what is wrong."""
    given = next((value for key, value in json_object(body).items() if key.casefold() == "type"), None)
    if isinstance(given, str) and given not in TYPES:
        raise invalid_toxic_type(given, TYPES)
    if not isinstance(given, str):
        # Called only to raise an error for a wrong type or a misspelled key.
        read_string(fields_of(body, FIELDS), "type")
        raise invalid_toxic_type("", TYPES)
    type_name, fields = given, toxic_fields(given, body)
    stream = read_string(fields, "stream", "downstream").lower()
    if stream not in STREAMS:
        raise invalid_stream()
    caller = read_string(fields, "caller") or None
    toxicity = read_toxicity(fields, 1.0)
    default_name = f"{type_name}_{stream}" if caller is None else f"{type_name}_{stream}_{caller}"
    return Toxic(
        name=read_string(fields, "name") or default_name,
        type_name=type_name,
        stream=stream,
        toxicity=toxicity,
        attributes=read_attributes(type_name, fields, TYPES[type_name].defaults),
        caller=caller,
    )


def toxic_fields(type_name: str, body: object) -> dict[str, Any]:
    """Return the fields of a toxic's JSON object.

    The toxic's attributes are accepted at the top level of the object, as well as inside its `attributes` field.
    """
    return fields_of(body, (*FIELDS, *TYPES[type_name].defaults), f"a {type_name} toxic")


def read_toxicity(fields: Mapping[str, Any], default: float) -> float:
    value = fields.get("toxicity")
    if value is None:
        return default
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise bad_request_body(f"toxicity must be a number from 0 to 1, not {describe(value)}")
    return value


def read_attributes(
    type_name: str, fields: Mapping[str, Any], current: Mapping[str, int | float]
) -> dict[str, int | float]:
    """Return a copy of the attributes `current`, updated with the values in the toxic's JSON `fields`."""
    attributes, defaults = dict(current), TYPES[type_name].defaults
    given = {key: value for key, value in fields.items() if key in defaults}
    given |= fields_of(fields.get("attributes"), defaults, f"attributes of {type_name}")
    for key, value in given.items():
        default = defaults[key]
        wanted = (int, float) if isinstance(default, float) else (int,)
        if isinstance(value, bool) or not isinstance(value, wanted):
            kind = "a number" if isinstance(default, float) else "an integer"
            raise bad_request_body(f"attributes.{key} of {type_name} must be {kind}, not {describe(value)}")
        attributes[key] = value
    return attributes
