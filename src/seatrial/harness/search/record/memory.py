"""The file from which `--resume` continues with the next seeds: learned.json.

Invariant: every field that was read is written again, even if a search does not use it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from seatrial.harness.output.rundir import write_whole
from seatrial.harness.trial.settings.model import BadTrial
from seatrial.inputs.structs import parse_struct_json
from seatrial.inputs.system_names import shown_name
from seatrial.text.surrogates import encode_json

MEMORY: Final = "learned.json"
FORMAT: Final = 1

Count = Annotated[int, msgspec.Meta(ge=0)]


class Memory(msgspec.Struct, kw_only=True):
    """The state that `--resume` continues. `drawn` counts the trials that have started, and so gives the next seed."""

    format: int = FORMAT
    system: str
    drawn: Count = 0
    seed: Count | msgspec.UnsetType = msgspec.UNSET  # the first one, if it was stored
    cohorts: Count | msgspec.UnsetType = msgspec.UNSET  # those that have started, which `drawn` does not count
    trials_of_rounds: Count | msgspec.UnsetType = msgspec.UNSET  # likewise
    # A search only passes these fields on.
    varied: Count = 0
    builds: dict[str, str] = {}
    hits: dict[str, int] = {}
    rounds: list[dict[str, Any]] = []

    @property
    def trials(self) -> int:
        return self.drawn + self.varied

    def save(self, path: Path) -> None:
        write_whole(path, encode_json(self).decode() + "\n")


def load_memory(path: Path, system: str) -> Memory:
    """Read the file of `--resume`, or create it. Raises BadTrial, which names the file."""
    try:
        if not path.exists():
            Memory(system=system).save(path)
        memory = parse_struct_json(path.read_bytes(), Memory, any_text=True)
        if memory.format > FORMAT:
            raise ValueError(f"it has format {memory.format}; upgrade Seatrial to read it")
        if memory.system != system:
            raise ValueError(f"it is from a search of {shown_name(memory.system)}, not of {shown_name(system)}")
    except OSError as error:
        raise BadTrial(f"--resume {path}: {error.strerror}") from error
    except ValueError as error:
        raise BadTrial(f"--resume {path}: {error}") from error
    return memory
