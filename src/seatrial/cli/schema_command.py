"""`seatrial schema`: JSON Schemas of Seatrial's files, generated from the types that read them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final, get_type_hints

import msgspec

from seatrial.harness.drivers.key_options import KEYS, OPERATION_KEYS
from seatrial.harness.drivers.packages.installer import Packages
from seatrial.harness.drivers.toml_schema import SystemFile
from seatrial.harness.environments.registry import ENVIRONMENTS
from seatrial.harness.faults.plan import PLANNED_KEYS, PlannedFault
from seatrial.harness.faults.registry import FAULTS
from seatrial.harness.faults.targets import Target
from seatrial.harness.output.report.summary import RunSummary
from seatrial.harness.trial.settings.model import BadTrial, Trial
from seatrial.harness.trial.settings.table import SETTINGS
from seatrial.inputs.suggestions import unknown_name_message
from seatrial.text.names import registry
from seatrial.text.names.registry import KeyEntry

Schema = dict[str, Any]
DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"
TYPE_NAMES: Final = {"object": "a table", "array": "a list", "string": "text in quotes", "integer": "a number"}


def _generate(root: type, *parts: type) -> Schema:
    """Return the schema of `root`, whose definitions also include `parts`."""
    _, definitions = msgspec.json.schema_components([root, *parts], schema_hook=lambda kind: {"type": "string"})
    return {"$schema": DIALECT, **definitions.pop(root.__name__), "$defs": definitions}


def _types_of_system() -> Schema:
    schema = _generate(SystemFile, Packages)
    schema["properties"]["packages"] = {"$ref": "#/$defs/Packages"}
    return schema


def _system() -> Schema:
    schema, entries = _types_of_system(), registry.by_name(registry.system_keys())
    for path, key in keys_in(schema):
        if path in entries:
            key["description"] = entries[path].meaning
    return schema


def keys_in(schema: Schema) -> Iterator[tuple[str, Schema]]:
    """Yield the path and the schema of each key, at any depth. `*` stands for a name that the user chooses."""

    def below(part: Schema, path: str) -> Iterator[tuple[str, Schema]]:
        if "$ref" in part:
            yield from below(schema["$defs"][part["$ref"].rpartition("/")[2]], path)
        for choice in part.get("anyOf", ()):
            yield from below(choice, path)
        if isinstance(item := part.get("items"), dict):
            yield from below(item, path)
        if isinstance(value := part.get("additionalProperties"), dict):
            yield from below(value, f"{path}*.")
        for name, key in part.get("properties", {}).items():
            yield path + name, key
            yield from below(key, f"{path}{name}.")

    return below(schema, "")


def described_keys() -> list[KeyEntry]:
    """Return the registry's entries for the keys of a system file, with the values and defaults of the schema."""
    keys = dict(keys_in(_types_of_system()))
    options = {*KEYS, *(f"operations.*.{key}" for key in OPERATION_KEYS)}
    return [
        msgspec.structs.replace(
            entry,
            values=_values_of(keys[entry.name]),
            default=entry.default or _default_of(keys[entry.name]),
            option=entry.name.replace("*", "NAME") if entry.name in options else "",
        )
        for entry in registry.system_keys()
    ]


def keys_of_other_files(name: str) -> Iterator[tuple[str, KeyEntry]]:
    """Yield the first key with this name in a trial, a plan and a verdict, whose types document their own fields."""
    options = {setting.field: setting.option for setting in SETTINGS}
    for file in ("trial", "plan", "verdict"):
        keys = ((path, key) for path, key in keys_in(SCHEMAS[file]()) if name in (path, path.rpartition(".")[2]))
        for path, key in sorted(keys, key=lambda pair: pair[0].count("."))[:1]:
            option = (
                f"It has the meaning of `seatrial run --{options[path]}`. "
                if file == "trial" and path in options
                else ""
            )
            meaning = f"{option}`seatrial docs files` describes this file."
            default = "" if file == "verdict" else _default_of(key.get("anyOf", [key])[0] | key)
            yield file, KeyEntry(name=path, meaning=meaning, default=default)


def _values_of(key: Schema) -> str:
    """Return a sentence on the values that a key accepts, or "" if it accepts any."""
    choices = [choice for choice in key.get("anyOf", [key]) if choice.get("type") != "null"]
    text = key.get("description") or " or ".join(map(_describe_type, choices))
    if choices[0].get("type") == "boolean":
        text = "`true` or `false`"
    if "enum" in choices[0]:
        text = " or ".join(f"`{json.dumps(value)}`" for value in choices[0]["enum"] if value)
    return text and f"{text[0].upper()}{text[1:]}."


def _describe_type(choice: Schema) -> str:
    kind = "object" if "$ref" in choice else choice.get("type", "")
    return str(choice.get("description") or TYPE_NAMES.get(kind, ""))


def _default_of(key: Schema) -> str:
    default = key.get("default")
    if "default" not in key and "$ref" not in key and key.get("type") != "object":
        return "None. It is required."
    is_unset = default in (None, "", [], ()) or isinstance(default, dict)
    return "None." if is_unset else f"`{json.dumps(default)}`."


def _plan() -> Schema:
    types = get_type_hints(PlannedFault) | {"target": str}  # A file names a target, which is then parsed.
    fault = _generate(msgspec.defstruct("PlannedFault", list(types.items())))
    fault["required"] = list(PLANNED_KEYS[:4])
    definitions = fault.pop("$defs")
    del fault["$schema"]
    fault["additionalProperties"] = False
    # Users' faults and the names of services are valid too, so the known names are only suggestions.
    fault["properties"]["kind"]["examples"] = list(FAULTS)
    name = {"type": "string", "examples": [target.value for target in Target]}
    fault["properties"]["target"] = {"anyOf": [name, {"type": "array", "items": {"type": "integer"}}]}
    reference = {"$ref": "#/$defs/PlannedFault"}
    return {
        "$schema": DIALECT,
        "title": "Plan",
        "description": "TOML with [[plan]] tables, or a JSON list of faults.",
        "type": ["object", "array"],
        "properties": {"plan": {"type": "array", "items": reference}},
        "required": ["plan"],
        "items": reference,
        "$defs": definitions | {"PlannedFault": fault},
    }


def _trial() -> Schema:
    schema = _generate(Trial)
    plan = _plan()
    schema["$defs"] |= plan["$defs"]
    fields = schema["properties"]
    fields |= plan["properties"]
    fields["environment"]["enum"] = list(ENVIRONMENTS)
    for setting in SETTINGS:
        if setting.parse is not str:
            as_option = {"type": "string", "description": f"as for --{setting.option}"}
            fields[setting.field] = {"anyOf": [fields[setting.field], as_option]}
    for name in ("options", "tunables"):
        fields[name] = {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean"]}}
    return schema


def _verdict() -> Schema:
    return _generate(RunSummary) | {"required": ["validity"]}


SCHEMAS: Final = {"system": _system, "trial": _trial, "plan": _plan, "verdict": _verdict}


def schema_command(name: str | None) -> int:
    """Print one schema, or an object that holds all of them by name. Raises BadTrial."""
    if name is None:
        print(json.dumps({kind: generate() for kind, generate in SCHEMAS.items()}, indent=1))
    elif name in SCHEMAS:
        print(json.dumps(SCHEMAS[name](), indent=1))
    else:
        raise BadTrial(unknown_name_message("schema", name, SCHEMAS))
    return 0
