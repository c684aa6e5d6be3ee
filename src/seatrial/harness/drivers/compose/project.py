"""Reads a Compose file through `docker compose config`, and reduces its services to the keys of `Service`."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path, PurePosixPath
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from seatrial.harness.drivers.compose import keys
from seatrial.harness.drivers.compose.service import Service

Fields: TypeAlias = Mapping[str, Any]

PARSE_S: Final = 60
SERVICES_MAX: Final = 90
INSTALL: Final = "Compose files require Docker Compose 2 (but no daemon): apt-get install docker-compose-plugin"
DEFAULT_DIRECTORIES: Final = {"secrets": "/run/secrets", "configs": "/"}
RESTART_CONDITIONS: Final = {"none": "no", "any": "always"}


class Project(NamedTuple):
    """A Compose project. `subnets` are those that its networks declare, and `ignored` lists keys without an effect."""

    name: str
    services: dict[str, Service]
    subnets: dict[str, str]
    ignored: list[str]


@cache
def parser() -> tuple[str, ...] | None:
    """Return the command of Docker Compose 2 or later, or None."""
    for command in (("docker-compose",), ("docker", "compose")):
        if shutil.which(command[0]):
            done = subprocess.run([*command, "version", "--short"], capture_output=True, text=True, timeout=PARSE_S)
            if done.returncode == 0 and not done.stdout.startswith("1."):
                return command
    return None


def load(file: Path, overrides: Sequence[Path] = ()) -> Project:
    """Read a Compose file, and merge further ones into it. Raises ValueError with all unsupported keys."""
    files = [file, *overrides]
    for one in files:
        if not one.is_file():
            raise ValueError(f"there is no Compose file {one}")
    try:
        # The output is a Compose file again, with its escapes.
        project = json.loads(_config(files, "--format", "json").replace("$$", "$"))
        variables = dict(os.environ)
        sources = [one for kind in DEFAULT_DIRECTORIES for one in (project.get(kind) or {}).values()]
        if {source.get("environment") for source in sources} - {None, *variables}:  # It may be set in .env.
            lines = _config(files, "--environment").splitlines()
            variables = dict(line.partition("=")[::2] for line in lines) | variables
        return parse(project, variables)
    except (OSError, subprocess.TimeoutExpired, ValueError) as error:
        raise ValueError(f"{file}: {error}") from error


def _config(files: Sequence[Path], *options: str) -> str:
    if (command := parser()) is None:
        raise ValueError(INSTALL)
    # Compose derives the project's name from its directory, which may have no valid character.
    name = [] if re.search("[a-zA-Z0-9]", files[0].absolute().parent.name) else ["--project-name", "seatrial"]
    argv = [*command, *(f"--file={file}" for file in files), *name, "config", *options]
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", timeout=PARSE_S)
    if done.returncode:
        raise ValueError(done.stderr.strip()[-1000:])
    return done.stdout


def parse(project: Fields, variables: Mapping[str, str] = os.environ) -> Project:
    """Convert the output of `docker compose config`. `variables` may hold secrets. Raises ValueError."""
    described = project.get("services") or {}
    if problems := [f"{name}: {problem}" for name, fields in described.items() for problem in keys.problems(fields)]:
        raise ValueError("\n  ".join(problems))
    if not 1 <= (count := sum(map(_scale, described.values()))) <= SERVICES_MAX:
        raise ValueError(
            f"there are {count} containers; the limit is {SERVICES_MAX}" if count else "there is no service"
        )
    services: dict[str, Service] = {}
    for name in described:
        try:
            service = msgspec.convert(_reduced(project, name, variables), Service)
        except ValueError as error:
            raise ValueError(f"{name}: {error}") from error
        services |= dict.fromkeys(_instances(name, described), service)
    if len(services) < count:
        raise ValueError("an instance of a scaled service has the name of another service; rename one of them")
    # Sort numbers by their value, so that the tenth replica is node 10.
    names = sorted(services, key=lambda name: re.sub(r"\d+", lambda number: number[0].zfill(9), name))
    ignored = {key for fields in described.values() for key in keys.without_effect(fields)}
    for name, volume in (project.get("volumes") or {}).items():
        if volume and (volume.get("external") or (volume.get("driver_opts") and not _bound_directory(volume))):
            ignored.add(f"volumes.{name} (it starts empty)")
    ordered = {name: services[name] for name in names}
    return Project(project.get("name", ""), ordered, dict(_subnets(project)), sorted(ignored))


def _scale(fields: Fields) -> int:
    return max(0, int(fields.get("scale", (fields.get("deploy") or {}).get("replicas", 1))))


def _instances(name: str, described: Fields) -> list[str]:
    count = _scale(described[name]) if name in described else 0
    return [name] if count == 1 else [f"{name}-{number}" for number in range(1, count + 1)]


def _reduced(project: Fields, name: str, variables: Mapping[str, str]) -> Fields:
    """Return a service's fields without references to the rest of the project."""
    described = project["services"]
    fields = dict(described[name])
    fields["has_generated_name"] = "image" not in fields
    fields.setdefault("image", f"{project.get('name')}-{name}")
    fields["scaled_from"] = name if _scale(fields) > 1 else ""
    awaited = fields.get("depends_on", {}).items()
    fields["depends_on"] = {instance: how for other, how in awaited for instance in _instances(other, described)}
    fields["volumes"] = [*_volumes(project, name), *_files(project, fields, variables)]
    fields["ulimits"] = {key: value for key, value in fields.get("ulimits", {}).items() if keys.is_limit(key)}
    fields["sysctls"] = {key: value for key, value in fields.get("sysctls", {}).items() if keys.is_network_setting(key)}
    if policy := (fields.get("deploy") or {}).get("restart_policy"):
        condition = policy.get("condition", "any")
        fields["restart"] = RESTART_CONDITIONS.get(condition, condition)
        if condition == "on-failure":
            fields["restart"] += f":{policy.get('max_attempts', 0)}"
    return fields


def _volumes(project: Fields, name: str) -> Iterator[Fields]:
    fields = project["services"][name]
    for entry in fields.get("volumes_from", ()):
        other, _, mode = entry.partition(":")
        if not project["services"].get(other, {}).get("volumes"):
            raise ValueError(f"`volumes_from: {entry}` requires a service of this file that lists its volumes")
        yield from ({**mount, "read_only": True} if mode == "ro" else mount for mount in _volumes(project, other))
    for mount in fields.get("volumes", ()):
        if directory := _bound_directory((project.get("volumes") or {}).get(mount.get("source")) or {}):
            yield {**mount, "type": "bind", "source": directory}
        elif mount["type"] == "volume" and _scale(fields) == 1:  # `volumes_from` can share an anonymous volume.
            yield {"source": f"{name}:{mount['target']}", **mount}
        else:
            yield mount


def _bound_directory(volume: Fields) -> str | None:
    options = volume.get("driver_opts") or {}
    return options.get("device") if "bind" in options.get("o", "") else None


def _files(project: Fields, fields: Fields, variables: Mapping[str, str]) -> Iterator[Fields]:
    """Yield the mounts of a service's secrets and configs."""
    for kind, directory in DEFAULT_DIRECTORIES.items():
        for use in fields.get(kind, ()):
            source = project[kind][use["source"]]
            mount = {"target": str(PurePosixPath(directory, use.get("target") or use["source"])), "read_only": True}
            mode = use.get("mode", 0o444)
            content = source.get("content", variables.get(source.get("environment", "")))
            if "file" in source:
                yield {**mount, "type": "file", "source": source["file"]}
            elif content is not None:
                number = int(mode, 8) if isinstance(mode, str) else mode
                yield {**mount, "type": "content", "source": content, "mode": number}
            else:
                raise ValueError(f"{kind}: {use['source']} is external, or its variable is not set; give it a `file`")


def _subnets(project: Fields) -> Iterator[tuple[str, str]]:
    for name, network in (project.get("networks") or {}).items():
        ipam = (network or {}).get("ipam") or {}
        yield from ((name, pool["subnet"]) for pool in ipam.get("config") or () if "." in pool.get("subnet", ""))
