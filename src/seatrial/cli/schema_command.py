"""`seatrial schema`: JSON Schemas of Seatrial's files, generated from the types that read them."""

from __future__ import annotations

import json
from typing import Any, Final, get_type_hints

import msgspec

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

Schema = dict[str, Any]
DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"


def _generate(root: type, *parts: type) -> Schema:
    """Return the schema of `root`, whose definitions also include `parts`."""
    _, definitions = msgspec.json.schema_components([root, *parts], schema_hook=lambda kind: {"type": "string"})
    return {"$schema": DIALECT, **definitions.pop(root.__name__), "$defs": definitions}


def _system() -> Schema:
    schema = _generate(SystemFile, Packages)
    schema["properties"]["packages"] = {"$ref": "#/$defs/Packages"}
    return schema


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
