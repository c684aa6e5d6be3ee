"""Follows the changes in the log, to say which objects must still give their earlier answers.

A position is an index into the log. A change that names no key may concern every object that exists by then.

A change that is answered with 202 is *queued*. It has taken effect once the read's `settles_within` has passed without
a fault. If a read lacks that key, the change may take effect at any time.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from seatrial.checkers.answers.log import Change, Declaration, Faulted, Peak, RunSettings, Sent
from seatrial.checkers.answers.sequences import ChangeSequence, Severity, Step

NEVER: Final = -1


@dataclass(slots=True)
class _Changes:
    """The changes of one object, or those without a key, with the positions of the last of each sort."""

    created_at: int = 0
    sent: list[Change] = field(default_factory=list)
    last_at: int = NEVER
    unsettled_at: int = NEVER  # Such a change may arrive late, or a restart may discard the whole object.
    expiring_at: int = NEVER
    reset_at: int = NEVER
    deferred_at: int = NEVER
    queued_ns: int | None = None  # the time from which its last queued change has waited
    times: list[tuple[int, int]] = field(default_factory=list)  # the position and the time of each change
    expiring_since_ns: int = 0
    operations: frozenset[str] = frozenset()
    volatile: frozenset[str] = frozenset()
    unpredictable: frozenset[str] = frozenset()  # the fields that its changes declare under `ignore`
    steps: dict[int, Step] = field(default_factory=dict)  # by position
    peaks: dict[str, Peak] = field(default_factory=dict)


class Objects:
    """The changes and the counters of every object."""

    def __init__(self, settings: RunSettings) -> None:
        settling_s = [read.settles_within for read in settings.durable_reads]
        self._is_settling_declared = all(settling_s)
        self._settling_ns = round(1e9 * max(settling_s, default=0))
        self._unhealthy_since_ns: int | None = None
        self.queued_operations: set[str] = set()
        self._by_key: dict[str, _Changes] = {}
        self._keyless = _Changes()
        self._last_keyless: dict[str, tuple[int, Change]] = {}  # by operation, with its position
        self._crashed_at = NEVER
        self._have_clocks_moved = False
        self._faulted_at: dict[Severity, int] = {}
        self.episodes = 0
        self.are_links_merely_slow = False  # in the last episode
        self.last_at = NEVER  # of any object's change
        self._times: list[tuple[int, int]] = []

    def add_change(self, change: Change, declared: Declaration, position: int) -> None:
        if declared.has_key:
            changes = self._by_key.setdefault(change.key, _Changes(position))
            changes.sent.append(change)
            changes.operations |= {change.operation}
        else:
            changes = self._keyless
            self._last_keyless[change.operation] = position, change
        changes.last_at = self.last_at = position
        changes.times.append((position, change.time_ns))
        self._times.append(changes.times[-1])
        changes.volatile = changes.volatile.union(declared.volatile)
        changes.unpredictable = changes.unpredictable.union(declared.ignore)
        if "*" in declared.volatile or not change.is_acknowledged or (declared.expires and not declared.has_key):
            changes.unsettled_at = position
        if declared.expires:
            if changes.expiring_at == NEVER:
                changes.expiring_since_ns = change.time_ns
            changes.expiring_at = position
        if declared.resets:
            changes.reset_at = position
        if declared.deferred:
            changes.deferred_at = position
        if change.is_queued:
            changes.queued_ns = change.time_ns
            self.queued_operations.add(change.operation)

    def add_step(self, sent: Sent, declared: Declaration, position: int) -> None:
        changes = self._by_key.setdefault(sent.key, _Changes(position)) if declared.has_key else self._keyless
        changes.steps[position] = sent.step
        changes.last_at = self.last_at = position  # A system may count even the changes that it rejects.

    def add_fault(self, fault: Faulted, position: int) -> None:
        self.episodes, self.are_links_merely_slow = fault.episodes, fault.slows_links
        self._faulted_at[fault.severity] = position
        self._have_clocks_moved |= fault.moves_clocks
        if not fault.is_graceful:
            self._crashed_at = position
        if self._unhealthy_since_ns is None:
            self._unhealthy_since_ns = fault.time_ns

    def add_health(self, position: int, time_ns: int) -> None:
        """Note that the cluster is healthy. The time of a queued change that has met a fault starts again."""
        if self._unhealthy_since_ns is None:
            return
        for changes in (self._keyless, *self._by_key.values()):
            if changes.queued_ns is not None and changes.queued_ns + self._settling_ns > self._unhealthy_since_ns:
                changes.queued_ns = time_ns
                changes.times.append((position, time_ns))
                self._times.append((position, time_ns))
        self._unhealthy_since_ns = None

    def has_queued_change(self, key: str | None) -> bool:
        """Return whether a queued change may concern an object, or any object for None."""
        if key is None:
            return bool(self.queued_operations)
        return self._of(key).queued_ns is not None or self._keyless.queued_ns is not None

    def may_wait_indefinitely(self, key: str | None) -> bool:
        """Return whether such a change may take effect at any time, because a read lacks `settles_within`."""
        return not self._is_settling_declared and self.has_queued_change(key)

    def sequence(self, key: str) -> ChangeSequence | None:
        """Return the changes of an object so far, with those without a key that it has met."""
        own = self._of(key)
        if own.steps:
            keyless = {position: step for position, step in self._keyless.steps.items() if position > own.created_at}
            steps = [step for _, step in sorted((own.steps | keyless).items())]
        else:  # It is not part of a cohort.
            steps = [Step(change.operation, change.value) for change in own.sent]
        return ChangeSequence(tuple(steps), self.episodes) if steps else None

    def severity(self, key: str) -> Severity:
        """Return that of the harshest fault that an object has met."""
        met = (severity for severity, position in self._faulted_at.items() if position > self._of(key).created_at)
        return max(met, default=Severity.MILD)

    def add_request(self, key: str, position: int) -> None:
        """Note a change that may have been rejected, which a system may count too."""
        self._of(key).last_at = self.last_at = position

    def has_fault_followed(self, position: int) -> bool:
        return max(self._faulted_at.values(), default=NEVER) > position

    def has_met_fault(self, key: str) -> bool:
        return self.has_fault_followed(self._of(key).created_at)

    def has_met_fault_since_change(self, key: str) -> bool:
        return self.has_fault_followed(self._of(key).last_at)

    def has_met_crash(self, key: str) -> bool:
        return self._crashed_at > self._of(key).created_at

    def may_be_undone_since(self, key: str, position: int) -> bool:
        """Return whether a fault since then may have undone a change that the system stores only later."""
        own = self._of(key)
        return self._crashed_at > position and max(own.deferred_at, self._keyless.deferred_at) >= own.created_at

    def add_peak(self, peak: Peak, position: int) -> None:
        self._by_key.setdefault(peak.key, _Changes(position)).peaks[peak.path] = peak

    def _of(self, key: str) -> _Changes:
        return self._by_key.get(key) or _Changes()

    @property
    def keys(self) -> Collection[str]:
        return self._by_key.keys()

    def changes(self, key: str) -> list[Change]:
        return self._of(key).sent

    def have_same_changes(self, key: str, other: str) -> bool:
        ours, theirs = ([_request(change) for change in self.changes(one)] for one in (key, other))
        return ours == theirs

    def has_overlap(self, key: str) -> bool:
        """Return whether two of an object's changes may have taken effect in either order."""
        return any(step.overlaps for step in self._of(key).steps.values())

    def keyless_changes(self, key: str) -> list[Change]:
        """Return the last request of each operation without a key that this object has met."""
        return [change for position, change in self._last_keyless.values() if position >= self._of(key).created_at]

    def operations(self, key: str) -> frozenset[str]:
        """Return the names of the operations that may have changed the object."""
        return self._of(key).operations.union(change.operation for change in self.keyless_changes(key))

    def is_settled(self, key: str) -> bool:
        """Return whether the object must stay as it is until its next change."""
        return self._is_certain(key) and self._of(key).expiring_at == NEVER

    def is_expiring(self, key: str) -> bool:
        """Return whether the object must stay as it is, apart from what expires.

        Once a fault has moved the clocks, no twin can show when a deadline should pass.
        """
        return self._is_certain(key) and self._of(key).expiring_at != NEVER and not self._have_clocks_moved

    def _is_certain(self, key: str) -> bool:
        has_doubt = self._of(key).unsettled_at != NEVER or self.has_met_keyless_doubt(key)
        return not (has_doubt or self.may_wait_indefinitely(key))

    def has_met_keyless_doubt(self, key: str) -> bool:
        """Return whether a change without a key may still alter the object."""
        return self._keyless.unsettled_at >= self._of(key).created_at

    def created_ns(self, key: str) -> int:
        """Return the time of an object's first change, or 0 if it has none."""
        return min((change.time_ns for change in self.changes(key)), default=0)

    def expiring_since_ns(self, key: str) -> int:
        return self._of(key).expiring_since_ns

    def ages_ns(self, key: str) -> list[int]:
        """Return for each change of an object how long after the first that may have set a deadline it was sent."""
        sent_ns = (change.time_ns - change.lasted_ns for change in self.changes(key))
        return [max(0, time_ns - self.expiring_since_ns(key)) for time_ns in sent_ns]

    def changed_ns(self, key: str | None, position: float = math.inf) -> int:
        """Return the time of an object's last change before a position, or that of any object's for None.

        It is 0 if a stored log lacks the time.
        """
        series = [self._times] if key is None else [self._of(key).times, self._keyless.times]
        return max((times[count - 1][1] for times in series if (count := bisect_left(times, (position,)))), default=0)

    def volatile(self, key: str) -> frozenset[str]:
        """Return the fields that a restart may discard, because of the object's changes."""
        return self._of(key).volatile | self._keyless.volatile

    def unpredictable(self, key: str) -> frozenset[str]:
        return self._of(key).unpredictable

    def steady_since(self, position: int) -> dict[str, bool]:
        """Return for each object whether it must be as it was at this position."""
        return {key: self.is_kept_since(key, position) and not self.volatile(key) for key in self._by_key}

    def is_kept_since(self, key: str, position: int) -> bool:
        """Return whether an object must be as it was at this position, apart from its volatile fields."""
        is_unchanged = self.is_settled(key) and self.is_unchanged_since(key, position)
        return is_unchanged and not self.may_be_undone_since(key, position)

    def is_unchanged_since(self, key: str, position: int) -> bool:
        return max(self._of(key).last_at, self._keyless.last_at) < position

    def peak(self, key: str, path: str) -> Peak | None:
        return self._of(key).peaks.get(path)

    def was_reset(self, key: str) -> bool:
        """Return whether a change, or the loss of a deferred one, may have lowered the object's counters."""
        own = self._of(key)
        if self.may_be_undone_since(key, own.created_at):
            return True
        return max(own.reset_at, self._keyless.reset_at) >= own.created_at


def _request(change: Change) -> tuple[str, object, bool]:
    return change.operation, change.value, change.is_acknowledged
