"""Draws the changes of an object from the slices of a recording, whatever their protocol.

An object replays one slice, into which steps of related slices may be spliced. Each kind of change is equally likely to
choose the slice, so a rare request is replayed as often as a frequent one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from seatrial.env import Rng
from seatrial.harness.operations.recorded.file import Alteration
from seatrial.harness.operations.recorded.progress import with_progress
from seatrial.harness.operations.sources import Call, Supply
from seatrial.history import Json

STEPS_MAX: Final = 40  # in a slice
KEPT_STEPS: Final = 3  # A longer life is cut into slices, each of which repeats so many of its first steps.
SLICES_MAX: Final = 200  # Beyond these, a slice is kept only if few others resemble it.
EXAMPLES_MAX: Final = 6  # of slices with the same kinds of request
NEW_OBJECT: Final = 0  # the state before any change
READS_MAX: Final = 6
WHOLE_CHANCE: Final = 0.5
SPLICES: Final = (0, 0, 1, 2, 3, 6)
AT_END_CHANCE: Final = 0.6


@dataclass(frozen=True, slots=True)
class Recorded:
    """One request of a slice.

    Attributes:
        reads: Whether it only reads. Once it has been sent to an object, it is a part of each read of that object.
        needs, returns: The ids that it takes from earlier responses, and those that later requests take from it.
        deletes: Whether it deletes the object. That hides all other damage, so it is sent only if its kind was chosen.
        line: Its line in the recording, or 0 for a read that was added.
        was_accepted: Whether the server accepted it in the recording.
        variant: What distinguishes it from other requests of its kind, apart from its data.
    """

    call: Call
    reads: bool = False
    needs: frozenset[str] = frozenset()
    returns: frozenset[str] = frozenset()
    deletes: bool = False
    line: int = field(default=0, compare=False)
    was_accepted: bool = field(default=False, compare=False)
    variant: str = field(default="", compare=False)

    @property
    def kind(self) -> str:
        return self.call.operation


Slice = Sequence[Recorded]


class Library:
    """The slices of a recording. Each begins with a change.

    Attributes:
        lines: The first line of each step that was accepted when it was recorded, by the identity of its call.
        transitions: The state after such a step, for each state in which it was accepted. A state is a number for the
            changes that an object has accepted.
        rejections: The states and steps that have only been rejected. If a replay accepts one, it is still in order.
    """

    def __init__(self, slices: Iterable[Slice]) -> None:
        self.slices = _varied(slices)
        self.kinds: dict[str, list[tuple[Slice, int]]] = {}  # the places of each kind of request
        for one in self.slices:
            for position, step in enumerate(one):
                self.kinds.setdefault(step.kind, []).append((one, position))
        self._changes = [kind for kind, ((one, position), *_) in self.kinds.items() if not one[position].reads]
        self.lines: dict[bytes, int] = {}
        self.transitions: dict[tuple[int, bytes], int] = {}
        self.rejections: set[tuple[int, bytes]] = set()
        for one in self.slices:
            self._add_transitions(one)
        self.rejections -= self.transitions.keys()

    def _add_transitions(self, steps: Slice) -> None:
        state = NEW_OBJECT
        for step in steps:
            identity = step.call.identity
            if not step.was_accepted:
                self.rejections.add((state, identity))
                continue
            self.lines[identity] = min(step.line, self.lines.get(identity, step.line))
            state = self.transitions.setdefault((state, identity), state if step.reads else len(self.transitions) + 1)

    def draw(self, kind: str, rng: Rng) -> Call:
        one, position = rng.choice(self.kinds[kind])
        return one[position].call

    def supply(self, rng: Rng) -> Supply:
        host, position = rng.choice(self.kinds[rng.choice(self._changes)])
        end = next((at for at in range(position + 1, len(host)) if host[at].deletes), len(host))
        cut = end if rng.chance(WHOLE_CHANCE) else position + 1
        steps, reads = _acting(host[:cut]), _reads_among(host, READS_MAX, rng)
        for _ in range(rng.choice(SPLICES)):
            at = len(steps) if rng.chance(AT_END_CHANCE) else rng.integer(1, len(steps))
            steps[at:at], borrowed = self._borrow(host, rng)
            reads += borrowed
        first = list(_with_reads(steps, _reads_among(reads, READS_MAX, rng)))
        later = chain(_acting(host[cut:end]), chain.from_iterable(iter(lambda: self._borrow(host, rng)[0], None)))
        return Supply(len(first), (step.call for step in chain(first, later)))

    def _borrow(self, host: Slice, rng: Rng) -> tuple[list[Recorded], list[Recorded]]:
        """Return a change of a slice that shares a kind of request with the host, and a read that followed it."""
        donor, _ = rng.choice(self.kinds[rng.choice(host).kind])
        by_kind: defaultdict[str, list[int]] = defaultdict(list)
        for position, step in enumerate(donor):
            if not (step.reads or step.deletes):
                by_kind[step.kind].append(position)
        if len(by_kind) > 1 and len(by_kind[donor[0].kind]) == 1:  # It only creates the object.
            del by_kind[donor[0].kind]
        position = rng.choice(rng.choice(list(by_kind.values())))
        change = donor[position]
        source = [step for step in donor[1:position] if step.returns & change.needs][-1:]
        return [*source, change], [step for step in donor[position:] if step.reads][:1]


def _varied(slices: Iterable[Slice]) -> list[Slice]:
    """Return the first different slices, and a few for each further sequence of kinds."""
    by_shape: defaultdict[tuple[tuple[str, str], ...], list[Slice]] = defaultdict(list)
    count = 0
    for one in slices:
        examples = by_shape[tuple(dict.fromkeys((step.kind, step.variant) for step in one))]
        if (count < SLICES_MAX or len(examples) < EXAMPLES_MAX) and one not in examples:
            examples.append(one)
            count += 1
    return list(chain.from_iterable(by_shape.values()))


def _acting(steps: Slice) -> list[Recorded]:
    """Return the steps whose place matters: the changes, and the reads that return an id."""
    return [step for step in steps if step.returns or not step.reads]


def _reads_among(steps: Slice, count: int, rng: Rng) -> list[Recorded]:
    reads = list({repr(step.call): step for step in steps if step.reads and not step.returns}.values())
    return reads if len(reads) <= count else rng.sample(reads, count)


def _with_reads(steps: Slice, reads: Slice) -> Iterator[Recorded]:
    """Yield each read as soon as its ids are known, because a slow object may not get all of its changes."""
    known: set[str] = set()
    for step in steps:
        yield step
        known |= step.returns
        yield from (read for read in reads if read.needs <= known)
        reads = [read for read in reads if not read.needs <= known]


@dataclass
class Understanding:
    """The result of slicing a recording.

    Attributes:
        changes, reads: The number of requests of each kind that belong to an object.
        omitted: The number of requests that are not replayed, by the end of a sentence such as "12 that name a host".
        altered: The number of requests that are replayed with each kind of difference.
        logins: The names of the secrets that each kind of login needs.
        deletions: The arguments of each kind of request that deletes an object.
    """

    library: Library = field(default_factory=lambda: Library([]))
    requests: int = 0
    objects: int = 0
    changes: Counter[str] = field(default_factory=Counter)
    reads: Counter[str] = field(default_factory=Counter)
    omitted: Counter[str] = field(default_factory=Counter)
    altered: Counter[Alteration] = field(default_factory=Counter)
    logins: dict[str, list[str]] = field(default_factory=dict)
    omitted_kinds: set[str] = field(default_factory=set)
    deletions: dict[str, Json] = field(default_factory=dict)

    def keep(self, slices: Sequence[Slice]) -> None:
        """Fill the library, and count the requests that it leaves out."""
        self.library = Library(with_progress(slices, "selecting from the recording"))
        kept = {step.call.identity for one in self.library.slices for step in one}
        steps = (step for one in with_progress(slices, "counting the rest of the recording") for step in one)
        surplus = {step.line for step in steps if step.line and step.call.identity not in kept}
        self.omitted += Counter({SURPLUS: len(surplus)})


NO_OBJECT: Final = "name no object"
TOO_LARGE: Final = "are larger than 64 KiB"
SURPLUS: Final = "resemble many others that are replayed"
DECLARED: Final = "are marked with omit"
