"""The commands that print lists, the manual and the examples. `parser` adds them to the command line."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from seatrial.inputs.click_commands import Argument, Json, Option


def catalogue(
    what: Annotated[
        str, Argument(help="What to list: systems, faults, workloads, checkers, environments or anomalies.")
    ],
    *,
    json: Json = False,
) -> int:
    """List the systems, faults, workloads, checkers, environments or anomalies.

    The list also shows what this host lacks to use each one.

    Example:

    \b
        seatrial list faults
    """
    from seatrial.cli.list_command import catalogue_command

    return catalogue_command(what, json=json)


def docs(
    page: Annotated[
        str | None,
        Argument(help="A page, or a name that Seatrial has printed. Without it, all pages are listed."),
    ] = None,
    *,
    json: Json = False,
) -> int:
    """Print a page of the documentation, or explain a name.

    A name can be a term of the glossary, an anomaly, a broken rule, a label of a summary, a key of a system file, or
    anything that `seatrial list` prints.

    Example:

    \b
        seatrial docs lost-write
    """
    from seatrial.cli.docs_command import docs_command

    return docs_command(page, json=json)


def examples(
    directory: Annotated[Path, Argument(help="The destination directory. Default: examples.")] = Path("examples"),
    *,
    only: Annotated[
        list[str] | None, Option(help="Copy only this directory or file, such as raft. Repeatable.")
    ] = None,
    json: Json = False,
) -> int:
    """Copy the documentation's example files to a directory.

    Example:

    \b
        seatrial examples my-examples
        seatrial examples --only raft
    """
    from seatrial.cli.examples_command import examples_command

    return examples_command(directory, only=only or (), json=json)


def library(
    language: Annotated[str, Argument(help="The language: go or rust.")],
    directory: Annotated[
        Path | None,
        Argument(help="The destination. Default: third_party/seatrial-LANGUAGE, or internal/seatrial with --package."),
    ] = None,
    *,
    package: Annotated[
        bool, Option("--package", help="Copy the Go library as a package of your module, which needs no `replace`.")
    ] = False,
    json: Json = False,
) -> int:
    """Copy the library that starts a cluster in your Go or Rust tests.

    It prints how to depend on the copy. Run it again to update the copy.

    Example:

    \b
        seatrial library go --package
    """
    from seatrial.cli.library_command import library_command

    return library_command(language, directory, package=package, json=json)


def schema(
    kind: Annotated[
        str | None, Argument(help="The kind of file: system, trial, plan or verdict. Without it, all are printed.")
    ] = None,
    *,
    json: Json = False,
) -> int:
    """Print the JSON Schema of a kind of file.

    Editors use it to complete and check a TOML file that begins with `#:schema FILE`.

    Example:

    \b
        seatrial schema system
    """
    from seatrial.cli.schema_command import schema_command

    return schema_command(kind)
