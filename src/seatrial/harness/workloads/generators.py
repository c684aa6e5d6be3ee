"""Generates reads, writes and compare-and-sets over a rotating set of register keys.

Invariant: every choice comes from the generator's own random stream. No value is written twice, so a read identifies
the write that it saw.
"""

from __future__ import annotations

from collections import deque
from dataclasses import KW_ONLY, dataclass
from http import HTTPStatus
from itertools import pairwise

from seatrial.env import Rng
from seatrial.harness.workloads.base import Completion, Request
from seatrial.harness.workloads.program import NOT_SUPPORTED
from seatrial.history import Json, OpType

READ, WRITE = 0.4, 0.45  # The fractions of reads and writes. The remaining operations are compare-and-sets.
SINGLE_WRITE_CHANCE = 0.7
READ_AT_RISK_CHANCE = 0.5
DELETION_CHANCE = 0.12  # The share of the requests that write a key for deletion, or delete one.
KEYS_TO_DELETE = 4  # This many keys await their deletion, so that a fault can come between the write and the deletion.
KEPT_WRITE_CHANCE = 0.02  # Among thousands of writes, few get a key of their own, because each is read back.
OUTAGE = 3  # consecutive failed operations that count as an outage
# If this many writes in a row succeed while they alternate between nodes, the system does not have a single writer.
STREAK = 16
SPARE_KEYS_FROM = 1_000_000_000  # Keys end in a number, and some clients rely on that.
PROBED_KEYS_FROM = 999_999_000  # The writes that look for the leader have one key for each node.
LARGE_KEY = 999_999_999
LARGE_TIMEOUT_S = 10.0  # of a request for that key


@dataclass(slots=True)
class _Key:
    name: str
    operations: int = 0
    latest: Json = None  # the last value that a client saw or wrote; it may be stale
    written: Json = None  # the value of the last acknowledged write
    is_refused: bool = False  # whether the last write was not acknowledged
    uncertain: tuple[Json, ...] = ()  # the values of the writes whose outcome is unknown


@dataclass
class RegisterGenerator:
    """Generates a mix of reads, writes and compare-and-sets on registers.

    `active` keys are in use at a time, and each is replaced by a new key after `per_key` operations. This keeps the
    time to check a history nearly linear in its length. `reads` is the fraction of reads. The ratio of writes to
    compare-and-sets is constant.

    With `sets_aside`, an outage retires the key that received the last acknowledged write. That write is the most
    likely to be lost, and overwriting it would hide the loss from the final reads.

    Up to `single_writes` writes each get a key of their own, so that the loss of one write in a series can show.

    With `deletes`, some further keys are written once and deleted later. No other key is deleted, because that could
    hide the loss of its write. With `observes_deletions`, the node that deletes a key reads it before and afterwards.

    Each compare-and-set becomes a plain write if `has_cas` is false, or once a client has reported it as unsupported.
    """

    rng: Rng
    _: KW_ONLY
    prefix: str
    active: int = 5
    per_key: int = 300
    reads: float = READ
    sets_aside: bool = False
    has_cas: bool = True
    single_writes: int = 0
    deletes: bool = False
    observes_deletions: bool = False

    def __post_init__(self) -> None:
        self._writes = WRITE * (1 - self.reads) / (1 - READ)
        self._written: _Key | None = None  # the key of the last acknowledged write
        self._unanswered = 0  # consecutive failures
        self._values = 0
        self._spare_keys = 0
        self._single_writes_left = self.single_writes
        self.only_single_writes = 0  # This many of the next requests are such writes, until the keys are retired.
        self.only_writes = False  # until the keys are retired
        # Until then, all requests use one key, so that a write which is applied again undoes a later one.
        self.only_one_key = False
        self._streak: deque[int | None] = deque(maxlen=STREAK)  # the nodes of the writes since the last failed one
        self.has_several_writers = False  # whether several nodes have accepted writes at the same time
        self.writers: set[int | None] = set()  # the nodes that have accepted a write
        self._keys: dict[str, _Key] = {}
        self._failed_writes: dict[tuple[str, int | None], OpType] = {}  # by key and node, until that node accepts one
        self._to_delete: deque[_Key] = deque()
        self._read_for_deletion: set[str | None] = set()
        self._deletion_steps: deque[Request] = deque()
        self._active = [self._new_key() for _ in range(self.active)]

    @property
    def keys(self) -> tuple[str, ...]:
        """Every key used so far, in order of first use."""
        return tuple(self._keys)

    def last_written(self, key: str | None) -> Json:
        """Return the value of the key's last acknowledged write, or None if there is none."""
        return self._keys[key].written if key in self._keys else None

    def may_take_effect(self, key: str | None, value: Json) -> bool:
        """Return whether a write of this value to the key had an unknown outcome."""
        return key in self._keys and value in self._keys[key].uncertain

    def sample(self, count: int, rng: Rng) -> list[str]:
        """Return up to `count` keys: the latest ones that refused a write, the latest others, and random ones."""
        refused = [key.name for key in self._keys.values() if key.is_refused]
        latest = [*refused[-(count // 4) :], *self.keys[-(count // 4) :]]
        others = rng.sample(self.keys, min(count, len(self._keys)))
        return list(dict.fromkeys([*latest, *others]))[:count]

    def failed_writes(self) -> list[tuple[str, int | None]]:
        """Return the pairs of a key and a node at which its last write failed. The node may have locked it.

        The most likely ones come last: those with an unknown outcome after refused ones, and later after earlier ones.
        """
        return sorted(self._failed_writes, key=lambda pair: self._failed_writes[pair] is OpType.INFO)

    def spare_key(self) -> str:
        """Return a new key that no request of this generator will use."""
        self._spare_keys += 1
        return f"{self.prefix}{SPARE_KEYS_FROM + self._spare_keys}"

    def retire_written_keys(self) -> None:
        """Move on to new keys, so that no later write repairs those that have been written."""
        self.only_single_writes = 0
        self.only_writes = self.only_one_key = False
        for key in self._active:
            if key.written is not None:
                key.operations = self.per_key

    def next(self, client: int) -> Request:
        if self.only_single_writes:
            self.only_single_writes -= 1
            return self.single_write(None)
        if self.only_writes:
            is_kept = self.single_writes and self.rng.chance(KEPT_WRITE_CHANCE)
            return self.single_write(None) if is_kept else Request("write", self._pick().name, self.fresh_value())
        if self.only_one_key:
            name = self._pick(0).name
            return Request("read", name) if self.rng.chance(0.5) else Request("write", name, self.fresh_value())
        if self._deletion_steps:
            return self._deletion_steps.popleft()
        if self.deletes and self.rng.chance(DELETION_CHANCE):
            return self._write_or_delete()
        key = self._pick()
        draw = self.rng.random()
        if draw < self.reads:
            return Request(f="read", key=(self._key_at_risk() or key).name)
        value = self.fresh_value()
        if draw < self.reads + self._writes or key.latest is None or not self.has_cas:
            return Request(f="write", key=(self._single_key() or key).name, value=value)
        return Request(f="cas", key=key.name, value=[key.latest, value])

    def _write_or_delete(self) -> Request:
        if len(self._to_delete) >= KEYS_TO_DELETE:
            name = self._to_delete.popleft().name
            if not self.observes_deletions:
                return Request("delete", name)
            self._read_for_deletion.add(name)
            return Request("read", name)
        self._to_delete.append(self._new_key())
        return Request("write", self._to_delete[-1].name, self.fresh_value())

    def _continue_deletion(self, request: Request, completion: Completion) -> None:
        """Delete a key at the node that has just shown its value, and then read it there again."""
        is_ok = completion.type is OpType.OK
        if request.f == "delete" and is_ok:
            self._deletion_steps.append(Request("read", request.key, node=completion.node))
        elif request.f == "read" and request.key in self._read_for_deletion:
            self._read_for_deletion.remove(request.key)
            if is_ok and completion.value is not None:
                self._deletion_steps.append(Request("delete", request.key, node=completion.node))

    def single_write(self, node: int | None) -> Request:
        """Return a write through this node to a key of its own."""
        return Request("write", self._new_key().name, self.fresh_value(), node)

    def probe(self, node: int | None) -> Request:
        """Return a request for a node that may be out of date: a read of the last acknowledged write, or a write.

        The write has a key of its own, so its unknown outcome does not make the history harder to check.
        """
        if self.reads and self._written is not None and self.rng.chance(0.5):
            return Request("read", self._written.name, node=node)
        return self.single_write(node)

    @property
    def last_written_key(self) -> str | None:
        return None if self._written is None else self._written.name

    def _key_at_risk(self) -> _Key | None:
        """Sometimes return the key of the last acknowledged write, as the target of a read. Otherwise return None.

        A node that is out of date is most likely to lack that write, so reading its key exposes stale reads.
        """
        probes_for_lost_writes = bool(self.single_writes)  # Only such a run gives some writes a key of their own.
        return self._written if probes_for_lost_writes and self.rng.chance(READ_AT_RISK_CHANCE) else None

    def _single_key(self) -> _Key | None:
        """Sometimes return a key for one write. The chance falls as they run out, so that late faults get some too."""
        left = self._single_writes_left
        if not left or not self.rng.chance(SINGLE_WRITE_CHANCE * left / self.single_writes):
            return None
        self._single_writes_left -= 1
        return self._new_key()

    def fresh_value(self) -> int:
        """Return a value that has not been written yet."""
        self._values += 1
        return self._values

    def completed(self, request: Request, completion: Completion, *, follows_leader: bool = False) -> None:
        """Note an outcome. With `follows_leader`, the sender looks up the leader before it chooses a node.

        Such writes move from one leader to the next without any failure, so they are no sign of several writers.
        """
        if request.f == "cas" and (completion.error or "").partition(":")[0] == f"error {NOT_SUPPORTED}":
            self.has_cas = False
        if self.observes_deletions:
            self._continue_deletion(request, completion)
        if request.f != "read" and request.key in self._keys:
            self._note_write(self._keys[request.key], request, completion)
        if request.f == "write" and request.key in self._keys:
            self._note_writer(completion, follows_leader=follows_leader)
        answered = completion.type is OpType.OK or completion.error == "mismatch"
        self._unanswered = 0 if answered else self._unanswered + 1
        if completion.type is OpType.OK and request.key in self._keys:
            key, value = self._keys[request.key], completion.value
            key.latest = value[1] if request.f == "cas" else value
            if request.f != "read":
                self._written, key.written = key, key.latest
        elif self.sets_aside and self._unanswered == OUTAGE and self._written is not None:
            self._written.operations = self.per_key

    def _note_write(self, key: _Key, request: Request, completion: Completion) -> None:
        if completion.type is OpType.INFO:
            key.uncertain += (request.value[1] if request.f == "cas" else request.value,)
        self._note_possible_lock(key, completion)
        if request.f == "write":  # A compare-and-set can fail on a healthy node.
            key.is_refused = completion.type is not OpType.OK

    def _note_writer(self, completion: Completion, *, follows_leader: bool) -> None:
        if completion.type is not OpType.OK:
            self._streak.clear()
            return
        self.writers.add(completion.node)
        if not (follows_leader or self.has_several_writers):
            self._streak.append(completion.node)
            changes = sum(one != other for one, other in pairwise(self._streak))
            self.has_several_writers = len(self._streak) == STREAK and changes >= STREAK // 4

    def _note_possible_lock(self, key: _Key, completion: Completion) -> None:
        place = key.name, completion.failed_at if completion.node is None else completion.node
        if completion.http_status == HTTPStatus.TOO_MANY_REQUESTS:  # The node has not begun the write.
            return
        if completion.type is OpType.OK:
            self._failed_writes.pop(place, None)
        elif completion.type is OpType.INFO:
            self._failed_writes[place] = OpType.INFO
        elif completion.is_refusal and completion.error != "mismatch":  # Any other request did not reach the node.
            self._failed_writes.setdefault(place, OpType.FAIL)

    def _pick(self, place: int | None = None) -> _Key:
        if place is None:
            place = self.rng.integer(0, len(self._active) - 1)
        key = self._active[place]
        if key.operations >= self.per_key:
            key = self._active[place] = self._new_key()
        key.operations += 1
        return key

    def _new_key(self) -> _Key:
        key = _Key(f"{self.prefix}{len(self._keys)}")
        self._keys[key.name] = key
        return key
