"""Handlers for DescribeConfigs, AlterConfigs and IncrementalAlterConfigs of topics, brokers and groups.

Invariant: each resource is changed atomically. The result of a change is validated as it would be at topic creation. A
broker's startup settings cannot be changed while it runs.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeAlias

from seatrial.server.kafka.context import Call
from seatrial.server.kafka.controller import Refused, propose, timeout_s
from seatrial.server.kafka.groups import configs as group_configs
from seatrial.server.kafka.handlers.topics import known_topic, refuse_name
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.kafka.topic_configs import (
    DYNAMIC_BROKER_CONFIGS,
    EVERYWHERE,
    TOPIC_CONFIGS,
    ConfigDef,
    ConfigEntry,
    ConfigType,
    broker_entries,
    default_broker_entries,
    inherited,
    refuse_config,
    refuse_promise,
    topic_entries,
)
from seatrial.server.state.metadata import SetBrokerConfigs, SetTopicConfigs
from seatrial.server.state.topics import changed_configs

DESCRIBED_A_TURN: Final = 50
TOPIC: Final = 2  # resource types
BROKER: Final = 4
GROUP: Final = 32


class Operation(IntEnum):
    """An IncrementalAlterConfigs operation. APPEND and SUBTRACT apply only to lists."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class Change(NamedTuple):
    """One setting to change."""

    name: str
    operation: int
    value: str | None


ConfigCommand: TypeAlias = SetTopicConfigs | SetBrokerConfigs


# ---- showing -------------------------------------------------------------------------------------------------------


async def describe_configs(call: Call) -> Any:
    """Handle DescribeConfigs versions 1 to 4 for topics, this broker and consumer groups."""
    results = []
    for number, resource in enumerate(call.request.resources, 1):
        results.append(_describe_one(call, resource))
        if number % DESCRIBED_A_TURN == 0:
            await asyncio.sleep(0)  # each resource has dozens of configs, so yield to other requests
    return message("DescribeConfigsResponse").new(results=results)


def _describe_one(call: Call, resource: Any) -> Any:
    codec = message("DescribeConfigsResponse")
    identity = {"resource_type": resource.resource_type, "resource_name": resource.resource_name}
    result = codec.structure("DescribeConfigsResult")
    try:
        entries = _entries(call, resource.resource_type, resource.resource_name)
    except Refused as refused:
        return result(error_code=refused.error, error_message=refused.text, **identity)
    wanted = resource.configuration_keys
    config = codec.structure("DescribeConfigsResourceResult")
    synonym = codec.structure("DescribeConfigsSynonym")
    configs = [
        config(
            name=entry.name,
            value=entry.value,
            read_only=resource.resource_type == BROKER and entry.name not in DYNAMIC_BROKER_CONFIGS,
            config_source=entry.source,
            config_type=entry.kind,
            synonyms=[synonym(name=s.name, value=s.value, source=s.source) for s in entry.synonyms]
            if call.request.include_synonyms
            else (),
            documentation=None,
        )
        for entry in entries
        if not wanted or entry.name in wanted
    ]
    return result(configs=configs, error_message=None, **identity)


def _entries(call: Call, resource_type: int, name: str) -> list[ConfigEntry]:
    """Return the configs of a resource. Raises Refused."""
    defaults = inherited(call.backend, call.settings)
    if resource_type == TOPIC:
        reason = refuse_name(name)
        if reason is not None:
            raise Refused(ErrorCode.INVALID_TOPIC_EXCEPTION, reason)
        return topic_entries(known_topic(call.backend, name).configs, defaults)
    if resource_type == GROUP:
        return group_configs.entries(_group(call, name), call.settings.groups.consumers)
    _refuse_other_types(resource_type)
    if name == EVERYWHERE:
        return default_broker_entries(defaults.brokers)
    if name != str(call.backend.node_id):
        text = f"this is broker {call.backend.node_id}; send the request to broker {name}"
        raise Refused(ErrorCode.INVALID_REQUEST, text)
    return broker_entries(defaults, call.backend)


def _group(call: Call, group_id: str) -> Mapping[str, str]:
    """Return the configs set for a group, whether or not it exists. Raises Refused."""
    if not group_id:
        raise Refused(ErrorCode.INVALID_REQUEST, "the group name must not be empty")
    return call.backend.metadata.broker_configs.get(group_configs.kept_as(group_id), {})


def _plan_group(call: Call, group_id: str, changes: Sequence[Change], replaces: bool) -> ConfigCommand:
    before, defaults = _group(call, group_id), call.settings.groups.consumers
    values = _values(changes, before, group_configs.known_to(defaults))
    after = group_configs.consumer_limits(changed_configs(before, values, replaces=replaces), defaults)
    reason = group_configs.refuse_limits(after)
    if reason is not None:
        raise Refused(ErrorCode.INVALID_CONFIG, reason)
    return SetBrokerConfigs(group_configs.kept_as(group_id), values, replaces)


def _refuse_other_types(resource_type: int) -> None:
    if resource_type != BROKER:
        text = f"resource type {resource_type} has no configs; use topics (2), brokers (4) or groups (32)"
        raise Refused(ErrorCode.INVALID_REQUEST, text)


# ---- changing ------------------------------------------------------------------------------------------------------


async def alter_configs(call: Call) -> Any:
    """Handle AlterConfigs versions 0 to 2. Configs that the request omits revert to their defaults."""
    named = [[Change(c.name, Operation.SET, c.value) for c in resource.configs] for resource in call.request.resources]
    return await _alter(call, "AlterConfigsResponse", named, replaces=True)


async def incremental_alter_configs(call: Call) -> Any:
    """Handle IncrementalAlterConfigs versions 0 and 1 (KIP-339)."""
    named = [
        [Change(c.name, c.config_operation, c.value) for c in resource.configs] for resource in call.request.resources
    ]
    return await _alter(call, "IncrementalAlterConfigsResponse", named, replaces=False)


async def _alter(call: Call, response: str, named: Sequence[Sequence[Change]], *, replaces: bool) -> Any:
    resources = call.request.resources
    times = Counter((resource.resource_type, resource.resource_name) for resource in resources)

    async def one(resource: Any, changes: Sequence[Change]) -> Any:
        kind, name = resource.resource_type, resource.resource_name
        result = message(response).structure("AlterConfigsResourceResponse")
        try:
            if times[kind, name] > 1:
                raise Refused(ErrorCode.INVALID_REQUEST, f"the request names resource {name!r} more than once")
            command = _plan(call, kind, name, changes, replaces)
            if not call.request.validate_only:
                await propose(call.backend, command, timeout_s(call.settings.metadata_timeout_ms))
        except Refused as refused:
            return result(error_code=refused.error, error_message=refused.text, resource_type=kind, resource_name=name)
        return result(error_message=None, resource_type=kind, resource_name=name)

    done = await asyncio.gather(*(one(*pair) for pair in zip(resources, named, strict=True)))
    return message(response).new(responses=done)


def _plan(call: Call, kind: int, name: str, changes: Sequence[Change], replaces: bool) -> ConfigCommand:
    """Return the metadata command that applies `changes` to the configs of one topic, broker or group.

    `kind` is the resource type. With `replaces`, all other configs revert to their defaults. Raises Refused if the
    resource or a change is invalid.
    """
    if kind == TOPIC:
        topic = known_topic(call.backend, name)
        values = _values(changes, topic.configs, TOPIC_CONFIGS)
        after = changed_configs(topic.configs, values, replaces=replaces)
        reason = refuse_promise(after, min(len(p.replicas) for p in topic.partitions), call.settings)
        if reason is not None:
            raise Refused(ErrorCode.INVALID_CONFIG, reason)
        return SetTopicConfigs(topic.topic_id, values, replaces)
    if kind == GROUP:
        return _plan_group(call, name, changes, replaces)
    _refuse_other_types(kind)
    if name != EVERYWHERE and name not in {str(node) for node in call.backend.metadata.nodes}:
        raise Refused(
            ErrorCode.INVALID_REQUEST, f"there is no broker {name!r}; use a broker's numeric id as the resource name"
        )
    fixed = {entry.name for entry in broker_entries(inherited(call.backend, call.settings), call.backend)}
    for change in changes:
        if change.name in fixed and change.name not in DYNAMIC_BROKER_CONFIGS:
            text = f"{change.name} is a startup option; change it on the command line and restart the broker"
            raise Refused(ErrorCode.INVALID_REQUEST, text)
    before = call.backend.metadata.broker_configs.get(name, {})
    values = _values(changes, before, DYNAMIC_BROKER_CONFIGS)
    after = changed_configs(before, values, replaces=replaces)
    reason = refuse_promise(after, call.settings.default_replication_factor, call.settings)
    if reason is not None:
        raise Refused(ErrorCode.INVALID_CONFIG, reason)
    return SetBrokerConfigs(name, values, replaces)


def _values(
    changes: Sequence[Change], before: Mapping[str, str], known: Mapping[str, ConfigDef]
) -> dict[str, str | None]:
    """Return the new value of each config in `changes`, or None for one that reverts to its default.

    `before` holds the current values, and `known` the definitions of the valid configs. Raises Refused if a change is
    invalid.
    """
    values: dict[str, str | None] = {}
    for change in changes:
        name = change.name
        if name in values:
            raise Refused(ErrorCode.INVALID_REQUEST, f"the request changes {name} more than once")
        value = change.value
        if change.operation == Operation.DELETE:
            if name in known:  # deleting an unknown config is a no-op
                values[name] = None
            continue
        if change.operation == Operation.SET and value is None:
            raise Refused(ErrorCode.INVALID_REQUEST, f"the value of {name} must not be null")
        if change.operation != Operation.SET:
            value = _edited_list(change, before, known)
        reason = refuse_config(name, value, known)
        if reason is not None:
            of_broker = known is DYNAMIC_BROKER_CONFIGS  # Kafka uses a different error code for broker configs
            raise Refused(ErrorCode.INVALID_REQUEST if of_broker else ErrorCode.INVALID_CONFIG, reason)
        values[name] = value
    return values


def _edited_list(change: Change, before: Mapping[str, str], known: Mapping[str, ConfigDef]) -> str:
    setting = known.get(change.name)
    if change.operation not in (Operation.APPEND, Operation.SUBTRACT):
        raise Refused(ErrorCode.INVALID_REQUEST, f"unknown config operation {change.operation}")
    if setting is None or setting.kind != ConfigType.LIST:
        text = f"{change.name} is not a list, so it does not support append or subtract"
        raise Refused(ErrorCode.INVALID_CONFIG, text)
    items, named = (
        [item.strip() for item in text.split(",") if item.strip()]
        for text in (before.get(change.name, setting.default), change.value or "")
    )
    if change.operation == Operation.APPEND:
        items += [item for item in named if item not in items]
    else:
        items = [item for item in items if item not in named]
    return ",".join(items)
