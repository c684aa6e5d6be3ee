"""coverage.json: the basic blocks that the nodes of a run reached, and those at which the engine held a thread."""

from __future__ import annotations

from pathlib import Path
from typing import Final, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from seatrial.text.surrogates import decode_json, encode_json

COVERAGE: Final = "coverage.json"


class Block(NamedTuple):
    """A basic block, which is the same in every run of one build. `program` is a hash of the file."""

    program: str
    offset: int


class ProgramCoverage(msgspec.Struct, frozen=True, kw_only=True):
    """A program or a shared library.

    Attributes:
        path: The path at which the nodes found it.
        blocks: The number of its blocks that had a breakpoint.
        reached: The time of the first visit to each block, by its offset in the file, in the order of those visits.
    """

    hash: str
    path: str
    blocks: int
    reached: dict[int, int] = {}


class Hold(msgspec.Struct, frozen=True, kw_only=True):
    """A time for which a thread stood at a block while the other threads ran."""

    node: int
    thread: int
    block: Block
    time_ns: int
    duration_ns: int


class Coverage(msgspec.Struct, frozen=True, kw_only=True):
    """The coverage of all nodes together. `interpreters` names the languages whose code the engine did not see."""

    format: Literal[1] = 1
    programs: list[ProgramCoverage] = []
    holds: list[Hold] = []
    interpreters: list[str] = []

    @classmethod
    def of_run(cls, run: Path) -> Coverage:
        """Read a run directory's coverage, which is empty unless the run was under the engine. Raises ValueError."""
        try:
            return decode_json((run / COVERAGE).read_bytes(), cls)
        except FileNotFoundError:
            return cls()
        except (OSError, msgspec.DecodeError) as error:
            raise ValueError(f"cannot read {run / COVERAGE}: {error}") from error

    def save(self, run: Path) -> None:
        (run / COVERAGE).write_bytes(encode_json(self) + b"\n")

    def merged(self, other: Coverage) -> Coverage:
        """Return the blocks that either run has reached. The records of held (suspended) threads are dropped."""
        programs = {program.hash: program for program in self.programs}
        for program in other.programs:
            if known := programs.get(program.hash):
                # If both runs reached a block, the time from `self` is kept.
                programs[program.hash] = replace(known, reached=program.reached | known.reached)
            else:
                programs[program.hash] = replace(program, reached=dict(program.reached))
        return Coverage(
            programs=list(programs.values()), interpreters=sorted({*self.interpreters, *other.interpreters})
        )

    def since(self, origin_ns: int) -> Coverage:
        """Return the same coverage with times that count from `origin_ns`."""
        programs = [
            replace(program, reached={offset: time_ns - origin_ns for offset, time_ns in program.reached.items()})
            for program in self.programs
        ]
        holds = [replace(hold, time_ns=hold.time_ns - origin_ns) for hold in self.holds]
        return replace(self, programs=programs, holds=holds)

    def first_visits(self) -> dict[Block, int]:
        return {Block(one.hash, offset): time_ns for one in self.programs for offset, time_ns in one.reached.items()}

    def block_at(self, number: int, offset: int) -> Block | None:
        """Return a block of the program with this number in the engine's report. The number -1 stands for none."""
        return None if number < 0 else Block(self.programs[number].hash, offset)

    def add_record(self, kind: str, fields: str) -> None:
        """Add a line of the engine's report, which refers to a program by its number."""
        if kind == "interpreter" and fields not in self.interpreters:
            self.interpreters.append(fields)
        elif kind == "program":
            hash_, blocks, path = fields.split(" ", 2)
            printable = path.encode(errors="replace").decode()  # JSON cannot hold a name that is not valid UTF-8.
            self.programs.append(ProgramCoverage(hash=hash_, path=printable, blocks=int(blocks)))
        elif kind == "reached":
            number, offset, time_ns = map(int, fields.split())
            self.programs[number].reached[offset] = time_ns
        elif kind == "hold":
            node, thread, number, offset, time_ns, duration_ns = map(int, fields.split())
            block = Block(self.programs[number].hash, offset)
            self.holds.append(Hold(node=node, thread=thread, block=block, time_ns=time_ns, duration_ns=duration_ns))
