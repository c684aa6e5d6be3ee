"""The catalog of toxic types, and the parsing of a toxic's JSON.

The JSON formats and defaults are Toxiproxy's. There are two extensions: additional toxic types, and the field `caller`,
which restricts a toxic to the connections of one node. Toxiproxy clients see them only if they use them. An unknown
attribute is rejected, whereas Toxiproxy ignores it and reports success.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from seatrial.env import Rng
from seatrial.harness.proxy import toxics_delay, toxics_destructive
from seatrial.harness.proxy.database_session import DELAY_REQUEST, DROP_REQUEST, DROP_RESPONSE, REQUEST_ERROR
from seatrial.harness.proxy.errors import ApiError, bad_request_body
from seatrial.harness.proxy.json_bodies import describe, fields_of, json_object, read_field
from seatrial.harness.proxy.stages import Stage, StageHost
from seatrial.harness.proxy.toxic import STREAMS, Toxic
from seatrial.inputs.suggestions import unknown_name_message

FIELDS = ("name", "type", "stream", "toxicity", "attributes", "caller")
# The attributes that select the commits which a toxic hits. `Toxic.claims` explains them.
_OF_COMMITS = {"count": 1, "each": 0, "skip": 0, "transaction": ""}


class ToxicType(NamedTuple):
    """A toxic's stage class and its attribute defaults. Only a probability has a float as its default."""

    stage: type[Stage]
    defaults: Mapping[str, Any]


TYPES: Mapping[str, ToxicType] = {
    "noop": ToxicType(Stage, {}),
    "latency": ToxicType(toxics_delay.Latency, {"latency": 0, "jitter": 0}),
    "bandwidth": ToxicType(toxics_delay.Bandwidth, {"rate": 0}),
    "slow_close": ToxicType(toxics_delay.SlowClose, {"delay": 0}),
    "timeout": ToxicType(toxics_destructive.Timeout, {"timeout": 0}),
    "reset_peer": ToxicType(toxics_destructive.ResetPeer, {"timeout": 0}),
    "slicer": ToxicType(toxics_delay.Slicer, {"average_size": 0, "size_variation": 0, "delay": 0}),
    "limit_data": ToxicType(toxics_destructive.LimitData, {"bytes": 0}),
    "packet_loss": ToxicType(toxics_destructive.PacketLoss, {"loss_rate": 0.0, "correlation": 0.0}),
    "hold": ToxicType(toxics_delay.Hold, {}),
    "clog": ToxicType(toxics_delay.Clog, {"duration": 1000, "interval": 0}),
    "stall": ToxicType(toxics_delay.Stall, {"probability": 0.0, "duration": 200}),
    "corrupt": ToxicType(toxics_destructive.Corrupt, {"bytes": 0}),
    "half_open": ToxicType(toxics_destructive.HalfOpen, {}),
    # A connection's `DatabaseSession` applies these, because they need both of its directions.
    DROP_RESPONSE: ToxicType(Stage, {**_OF_COMMITS, "delay": 0}),
    DROP_REQUEST: ToxicType(Stage, {**_OF_COMMITS, "delay": 0}),
    DELAY_REQUEST: ToxicType(Stage, {**_OF_COMMITS, "delay": 1000}),
    REQUEST_ERROR: ToxicType(Stage, {**_OF_COMMITS, "error": 0}),
}


def stage_of(toxic: Toxic, *, rng: Rng, connection: int, host: StageHost) -> Stage:
    """Create the stage that applies a toxic to one direction of a connection."""
    return TYPES[toxic.type_name].stage(toxic, host, toxic.rng_for(rng, connection))


def update_from_json(toxic: Toxic, body: object) -> bool:
    """Update `attributes` and `toxicity` from a JSON object, and return whether an attribute changed.

    `name`, `type`, `stream` and `caller`, which clients also send, are ignored. Raises ApiError and changes nothing
    if the body is invalid.
    """
    fields = toxic_fields(toxic.type_name, body)
    before = toxic.attributes
    attributes = read_attributes(toxic.type_name, fields, before)
    toxic.toxicity = read_toxicity(fields, toxic.toxicity)
    toxic.attributes = attributes
    return attributes != before


def toxic_from_json(body: object) -> Toxic:
    """Parse the body of `POST /proxies/{proxy}/toxics`. Raises ApiError that says what is wrong."""
    type_name = next((value for key, value in json_object(body).items() if key.casefold() == "type"), None)
    if not isinstance(type_name, str):
        read_field(fields_of(body, FIELDS), "type", "")  # This raises an error for a wrong type or a misspelled key.
        type_name = ""
    if type_name not in TYPES:
        raise ApiError(f"invalid toxic type: {unknown_name_message('toxic', type_name, TYPES)}", 400)
    fields = toxic_fields(type_name, body)
    stream = read_field(fields, "stream", "downstream").lower()
    if stream not in STREAMS:
        raise ApiError("stream was invalid, can be either upstream or downstream", 400)
    caller = read_field(fields, "caller", "") or None
    toxicity = read_toxicity(fields, 1.0)
    default_name = f"{type_name}_{stream}" if caller is None else f"{type_name}_{stream}_{caller}"
    return Toxic(
        name=read_field(fields, "name", "") or default_name,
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
    value = fields.get("toxicity", default)
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise bad_request_body(f"toxicity must be a number from 0 to 1, not {describe(value)}")
    return value


def read_attributes(type_name: str, fields: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of the attributes `current`, updated with the values in the toxic's JSON `fields`."""
    attributes, defaults = dict(current), TYPES[type_name].defaults
    given = {key: value for key, value in fields.items() if key in defaults}
    given |= fields_of(fields.get("attributes"), defaults, f"attributes of {type_name}")
    for key, value in given.items():
        default = defaults[key]
        wanted = (int, float) if isinstance(default, float) else (type(default),)
        if type(value) not in wanted or (isinstance(default, float) and not 0 <= value <= 1):
            kind = {float: "a number from 0 to 1", int: "an integer", str: "a string"}[type(default)]
            raise bad_request_body(f"attributes.{key} of {type_name} must be {kind}, not {describe(value)}")
        attributes[key] = value
    return attributes
