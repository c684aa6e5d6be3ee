"""The file of findings that a project checks in. `search` reads its `[[finding]]`, and `stress` its `[[test]]`.

Invariant: each command writes every entry that it has read, so its file can replace the one that it was given.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, Generic, TypeVar

import msgspec

from seatrial.inputs.files import toml_of
from seatrial.inputs.structs import parse_struct
from seatrial.text.surrogates import with_encodable_texts
from seatrial.text.terminal import printable
from seatrial.text.toml_layout import toml_text

FINDINGS: Final = "findings.toml"
FORMAT: Final = 1
HEADER: Final = "# For Seatrial's `--findings`. To accept a finding, write the reason after `accepted`.\n\n"
# A value of `accepted` that denies the acceptance. "no fix is planned" is a reason.
_DENIAL: Final = re.compile(
    r"""
    \s+$
    | \W* (?: n | not | off | 0 | none | null | nil ) \W*$
    | \W* (?: no | nope | false | never | rejected | unaccepted | not (?:.yet|.accepted)+ )
      (?: \W*$ | \s*[,;:(!.] | \s+- )
    """,
    re.IGNORECASE | re.VERBOSE,
)
# A value that accepts a finding, although it only stands in for a reason.
_PLACEHOLDER: Final = re.compile(r"\W+|\W*(?:to.?do|tb[acd]|fixme|xxx|wip|pending|maybe|n/a)\W*", re.IGNORECASE)

Unread = dict[str, Any]  # an entry of the other command
OfSearch = TypeVar("OfSearch")
OfStress = TypeVar("OfStress")


class FindingsFile(msgspec.Struct, Generic[OfSearch, OfStress], kw_only=True, forbid_unknown_fields=True):
    format: int = FORMAT
    finding: list[OfSearch] = []
    test: list[OfStress] = []


def read_file(path: Path, kind: type[FindingsFile[OfSearch, OfStress]]) -> FindingsFile[OfSearch, OfStress]:
    """Raises ValueError, which names the file."""
    try:
        file = parse_struct(toml_of(path.read_bytes()), kind)
    except OSError as error:
        raise ValueError(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from error
    if file.format > FORMAT:
        raise ValueError(f"{path} has format {file.format}; upgrade Seatrial to read it")
    return file


def check_acceptance(path: Path, title: str, accepted: str, *, job: str) -> None:
    """Warn of an acceptance without a reason. Raises ValueError if its text says that it is none."""
    if _DENIAL.match(accepted):
        raise ValueError(
            f"{path}: the finding '{title}' has accepted = {accepted!r}, but any text accepts it; "
            f'write the reason to accept it, or "" to let it fail the {job}'
        )
    if _PLACEHOLDER.fullmatch(accepted):
        warning = (
            f"warning: {path}: accepted = {accepted!r} accepts the finding '{title}'; "
            f'write the reason, or "" to let it fail the {job}'
        )
        print(printable(warning), file=sys.stderr, flush=True)


def encode_file(of_search: Sequence[object], of_stress: Sequence[object]) -> str:
    """An empty list is omitted, because TOML lets no later `[[test]]` add to `test = []`."""
    lists = {name: entries for name, entries in (("finding", of_search), ("test", of_stress)) if entries}
    return HEADER + toml_text(with_encodable_texts(msgspec.to_builtins({"format": FORMAT, **lists})))
