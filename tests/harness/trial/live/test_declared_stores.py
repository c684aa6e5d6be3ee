"""Only a declaration excuses a difference, and `doctor` finds the declarations of a sound store.

Set SEATRIAL_TEST_STORES=5000 to try more than the usual number.
"""

import os
from dataclasses import replace
from functools import cache, partial

import pytest
from tests.harness.trial.live.declared_store import DAMAGES, HABITS, DeclaredStore, drawn, lines_for, result_of
from tests.harness.trial.live.generated_store import Case, method_of, now, record_of

from seatrial.api import Failed
from seatrial.checkers.answers.experiments import SWEEP_S
from seatrial.checkers.answers.proposals import all_lines
from seatrial.checkers.counts import CountKind, total
from seatrial.checkers.operations import Operations
from seatrial.checkers.problems import OmissionKind
from seatrial.harness.operations.arguments import Arguments
from seatrial.harness.trial.judge.checking import Checks, judge

STORES = int(os.environ.get("SEATRIAL_TEST_STORES", len(HABITS) * len(DAMAGES)))
SLICE = 25


def case_of(damage="", *habits, **settings):
    return Case(damage, habits, **{"nodes": 1, "objects": 3, **settings})


def doubts_in(result):
    return [doubt.text for doubt in result.doubts if doubt.subject == "operations"]


def verdict_of(result):
    assert not [verdict.reason for verdict in result.verdicts if verdict.crashed]
    return "INVALID" if result.problems else "UNKNOWN" if doubts_in(result) else "VALID"


@cache
def sound_verdict(habits, nodes):
    return verdict_of(result_of(case_of("", *habits, nodes=nodes, seed=2), lines_for(habits, nodes))[0])


def complaints_about(case):
    result, store = result_of(case)
    if store.served and verdict_of(result) == "VALID":
        yield f"damage in {store.served} is VALID without exceptions: {case}"
    lines = lines_for(case.habits, case.nodes)
    if (verdict := sound_verdict(case.habits, case.nodes)) != "VALID":
        yield f"the sound store is {verdict} with {lines}: {case}"
    if lines:
        result, store = result_of(case, lines)
    if (damage := store.damage_outside_lines()) and verdict_of(result) != "INVALID":
        yield f"damage in {damage} is {verdict_of(result)} with {lines}: {case}"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("first", range(0, STORES, SLICE))
@pytest.mark.sampled(1)
def test_each_habit_with_each_damage_gets_the_right_verdict(first):
    cases = map(drawn, range(first, min(first + SLICE, STORES)))
    assert not [complaint for case in cases for complaint in complaints_about(case)]


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    "number",
    [
        pytest.param(1668, id="each object has a change that timed out"),
        pytest.param(3990, id="so has each object that may expire"),
        pytest.param(4168, id="a slow change delays the first read of doctor"),
        pytest.param(2512, id="a counter equals an argument by chance"),
        pytest.param(3145, id="a damaged object is about to expire"),
        pytest.param(3738, id="it expires after its nodes have differed"),
        pytest.param(3152, id="the damaged node answers only until the next fault"),
        pytest.param(3157, id="a list names a dropped object that may expire"),
        pytest.param(4709, id="a list lacks only retired objects that may expire"),
        pytest.param(4211, id="an object that may expire is lost in a race"),
        pytest.param(4691, id="a change without a key leaves every object in doubt"),
        pytest.param(5251, id="the only damaged object is one of the calibration, and in doubt"),
    ],
)
@pytest.mark.sampled(4)
def test_three_habits_together_hide_no_damage(number):
    assert result_of(drawn(number))[1].served
    assert not list(complaints_about(drawn(number)))


def test_a_twin_that_loses_a_response_is_replaced():
    case = replace(drawn(2023), objects=3)
    assert "lost-responses" in case.habits
    assert verdict_of(result_of(case)[0]) == "INVALID"


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("habit", "line"),
    [
        ("refresh", "[operations.describe] settles_within = 2"),
        ("late-list", "[operations.shelves] settles_within = 2"),
        ("hits", '[operations.describe] ignore = ["hits"]'),
        ("compacts", '[operations.describe] ignore = ["compacts"]'),
        ("hash-order", '[operations.describe] unordered = ["items"]'),
        ("undeclared-expiry", "[operations.lease] expires = true"),
        ("float-total", None),
        ("sheds", None),
        ("optional-ttl", None),
    ],
)
def test_doctor_proposes_the_narrowest_line(habit, line):
    assert lines_for((habit,), 1) == ((line,) if line else ())


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("seed", range(1, 4))
@pytest.mark.parametrize("habits", [(), ("sheds",)])
@pytest.mark.parametrize(("is_periodic", "fields"), [(True, ['["stale"]']), (False, [])], ids=["task", "deadline"])
def test_doctor_tells_a_periodic_task_from_a_deadline_if_every_object_may_expire(is_periodic, fields, habits, seed):
    class Ageing(DeclaredStore):
        def _answer(self, node, key, shelf):
            is_stale = now() // 7 > shelf["changed_at"] // 7 if is_periodic else now() > shelf["created_at"] + 7
            return super()._answer(node, key, shelf) | {"stale": int(not is_stale)}

    record = record_of(Ageing(case_of("", "optional-ttl", *habits, objects=20, watch_s=SWEEP_S, seed=seed)))
    assert [line.value for line in all_lines(Operations(record.observed.claims.operations).comparison)] == fields


@pytest.mark.parametrize(
    ("damage", "habits", "verdict"),
    [("one-loses-item", (), "UNKNOWN"), ("", (), "VALID"), ("", ("lagging",), "VALID")],
)
def test_an_expiry_does_not_mend_a_difference_between_nodes(damage, habits, verdict):
    class Brief(DeclaredStore):
        def _apply(self, node, name, key, value, receiver):
            super()._apply(node, name, key, value, receiver)
            if (shelf := self._shelf(node, key)) and now() > 1001:  # Those of the calibration last.
                shelf["until"] = shelf["created_at"] + 6

    result = judge(record_of(Brief(case_of(damage, "optional-ttl", *habits, nodes=2))), Checks())
    assert verdict_of(result) == verdict
    assert all("ended only because the data expired" in doubt for doubt in doubts_in(result))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 7])
@pytest.mark.parametrize(("loading_s", "verdict"), [(3, "VALID"), (1000, "INVALID")])
@pytest.mark.full
def test_an_object_that_may_expire_gets_time_to_load_while_others_leave_the_list(loading_s, verdict, seed):
    class Loading(DeclaredStore):
        def _answer(self, node, key, shelf):
            if shelf["created_at"] < self._restarted_at > now() - loading_s:
                raise Failed("the shelf is loading")
            return super()._answer(node, key, shelf)

    assert (
        verdict_of(judge(record_of(Loading(case_of("", "optional-ttl", objects=12, seed=seed))), Checks())) == verdict
    )


@pytest.mark.slow
@pytest.mark.parametrize(("behind_s", "verdict"), [(0, "VALID"), (3, "VALID"), (1000, "UNKNOWN")])
def test_the_expiry_of_a_row_does_not_mend_a_difference_between_nodes(behind_s, verdict):
    class Leasing(DeclaredStore):
        def _answer(self, node, key, shelf):
            is_behind = node == 2 and shelf["created_at"] < self._restarted_at > now() - behind_s
            leases = [] if is_behind or now() > shelf["created_at"] + 7 else ["a"]
            return super()._answer(node, key, shelf) | {"leases": leases}

    assert verdict_of(judge(record_of(Leasing(case_of("", "optional-ttl", nodes=2))), Checks())) == verdict


@pytest.mark.parametrize(
    ("habit", "damage", "errors"),
    [
        ("optional-ttl", "", []),
        ("optional-ttl", "order", ["shelves: shelves"]),
        ("declared-expiry", "", []),
        ("declared-expiry", "field", ["shelves: shelves"]),
    ],
)
def test_a_list_keeps_its_order_and_its_entries_although_some_objects_may_expire(habit, damage, errors):
    class Summarizing(DeclaredStore):
        async def shelves(self, client, key):
            keys, fault = (await super().shelves(client, key))["shelves"], damage if self._restarts else ""
            entries = [{"key": one, "size": 0 if fault == "field" else 2} for one in keys]
            return {"shelves": entries[:: -1 if fault == "order" else 1], "total": len(keys)}

    result = judge(record_of(Summarizing(case_of("", habit, objects=6))), Checks())
    assert ([signature.error for signature in result.problems], doubts_in(result)) == (errors, [])


@pytest.mark.parametrize(("damage", "verdict"), [("", "VALID"), ("list-lost", "INVALID")])
def test_a_list_is_still_compared_after_a_change_without_a_key_is_in_doubt(damage, verdict):
    class Interrupting(DeclaredStore):
        async def change(self, name, client, key, value):
            await super().change(name, client, key, value)
            if name == "compact":
                raise ConnectionResetError

    result = judge(record_of(Interrupting(case_of(damage, "compaction", episode=1))), Checks())
    assert verdict_of(result) == verdict
    assert total(result.established, CountKind.READS_COMPARED, "shelves")


@pytest.mark.slow
@pytest.mark.parametrize("read", ["describe", "shelves"])
def test_a_node_that_comes_to_agree_with_the_majority_has_caught_up(read):
    class Syncing(DeclaredStore):
        async def describe(self, client, key):
            return self._with_state("describe", client, await super().describe(client, key))

        async def shelves(self, client, key):
            return self._with_state("shelves", client, await super().shelves(client, key))

        def _with_state(self, name, client, answer):
            is_syncing = name == read and client.node.id == 3 and now() < self._restarted_at + 5
            return answer if "error" in answer else answer | {"state": "syncing" if is_syncing else "ready"}

    assert verdict_of(judge(record_of(Syncing(case_of("", "optional-ttl", nodes=3))), Checks())) == "VALID"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("cause", "nodes", "verdict"), [("removal", 2, "VALID"), ("restart", 2, "UNKNOWN"), ("removal", 1, "UNKNOWN")]
)
def test_a_read_may_fail_until_its_object_is_gone_only_if_that_of_a_twin_does(cause, nodes, verdict):
    """Only the last node fails. If no other one answers, the twin cannot show when it expires."""

    class Removing(DeclaredStore):
        def _answer(self, node, key, shelf):
            shelf["until"] = shelf["created_at"] + 7
            began = shelf["created_at"]
            if node == nodes and (now() > began + 1.2 if cause == "removal" else began < self._restarted_at):
                raise Failed("unavailable")
            return super()._answer(node, key, shelf)

    assert verdict_of(judge(record_of(Removing(case_of("", "optional-ttl", nodes=nodes))), Checks())) == verdict


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize(
    ("entries_of", "lines"),
    [
        (lambda keys: [{"shard": 0, "keys": keys[::2]}, {"shard": 1, "keys": keys[1::2]}], []),
        (lambda keys: [{"rank": rank, "key": key} for rank, key in enumerate(keys)], ['["shelves.*.rank"]']),
    ],
    ids=["groups", "positions"],
)
def test_the_expiry_of_one_object_may_move_the_entries_of_others(entries_of, lines):
    class Arranging(DeclaredStore):
        async def shelves(self, client, key):
            return {"shelves": entries_of((await super().shelves(client, key))["shelves"])}

    record = record_of(Arranging(case_of("", "declared-expiry", objects=12, watch_s=SWEEP_S)))
    assert [line.value for line in all_lines(Operations(record.observed.claims.operations).comparison)] == lines


def test_an_undeclared_habit_is_unknown_and_the_other_fields_are_still_checked():
    result, _ = result_of(case_of("", "hits"))
    assert verdict_of(result) == "UNKNOWN"
    assert 'add [operations.describe] ignore = ["hits"]' in doubts_in(result)[0]
    assert "describe: next" in [one.error for one in result_of(case_of("resets-counter", "hits"))[0].problems]


@pytest.mark.parametrize("number", [643, 648, 649])
def test_a_field_that_varies_is_a_habit_even_if_every_object_may_expire(number):
    case, line = drawn(number), '[operations.describe] ignore = ["items.*.read_at"]'
    assert case.habits == ("optional-ttl", "timestamps")
    result, store = result_of(case)
    assert store.served
    assert verdict_of(result) == verdict_of(result_of(case, [line])[0]) == "INVALID"
    sound = replace(case, damage="")
    assert f"add {line}" in doubts_in(result_of(sound)[0])[0]
    assert verdict_of(result_of(sound, [line])[0]) == "VALID"


@pytest.mark.parametrize(
    "field",
    [lambda shelf: shelf.get("until", 1e3) - now(), lambda shelf: min(shelf["reads"], 2)],
    ids=["counts down", "changes once"],
)
def test_what_a_deadline_can_do_between_two_requests_is_no_habit(field):
    class Leasing(DeclaredStore):
        def _answer(self, node, key, shelf):
            shelf["reads"] = shelf.get("reads", 0) + 1
            return super()._answer(node, key, shelf) | {"lease": field(shelf)}

    assert verdict_of(judge(record_of(Leasing(case_of("", "optional-ttl"))), Checks())) == "VALID"


def test_a_restart_must_not_change_a_field_that_a_missing_object_has_too():
    class Enveloping(DeclaredStore):
        async def describe(self, client, key):
            return await super().describe(client, key) | {"term": self._restarts}

    result = judge(record_of(Enveloping(case_of())), Checks())
    assert [signature.error.removeprefix("describe: ") for signature in result.problems] == ["term"]


@pytest.mark.parametrize("damage", ["reorders", "list-lost"])
def test_order_and_reads_without_a_key_must_survive_a_fault(damage):
    assert verdict_of(result_of(case_of(damage))[0]) == "INVALID"


def test_expires_excuses_only_what_a_twin_has_lost():
    result, _ = result_of(case_of("empties", "optional-ttl"))
    assert "describe: items" in [signature.error for signature in result.problems]


def test_a_list_must_name_the_objects_that_may_expire_but_have_not():
    result, _ = result_of(case_of("list-lost", "optional-ttl", episode=1, seed=589))
    assert [signature.error for signature in result.problems] == ["shelves: shelves"]


def test_a_finding_offers_a_line_unless_the_client_wrote_the_field():
    def message(damage, *habits):
        (problem,) = result_of(case_of(damage, *habits, objects=8))[0].problems.values()
        return problem.message

    assert message("", "writes-since-start").endswith('add [operations.describe] ignore = ["writes-since-start"]')
    assert "intended" not in message("loses-colour") + message("empties")


@pytest.mark.parametrize(
    ("line", "verdict"),
    [
        ('[operations.describe] volatile = ["colour"]', "VALID"),
        ('[operations.paint] volatile = ["colour"]', "VALID"),
        ('[operations.paint] volatile = ["*"]', "VALID"),
        ('[operations.paint] volatile = ["next"]', "INVALID"),
    ],
)
def test_a_restart_may_discard_only_what_is_declared_volatile(line, verdict):
    result, store = result_of(case_of("loses-colour"), [line])
    assert (store.served, verdict_of(result)) == ({"colour"}, verdict)


def test_a_refusal_is_not_taken_for_an_expiry():
    result, _ = result_of(case_of("resets-counter", "sheds"))
    assert "describe: next" in [signature.error for signature in result.problems]
    assert not [one for one in result.not_tested if one.subject.endswith("expiring")]


def test_a_read_with_nothing_left_to_compare_is_not_counted():
    def account(*lines):
        result, _ = result_of(replace(case_of(), seed=2), lines)
        uncompared = [one.subject for one in result.not_tested if one.kind is OmissionKind.READ]
        return bool(total(result.established, CountKind.READS_COMPARED, "describe")), uncompared

    assert account() == (True, [])
    assert account('[operations.describe] ignore = ["id", "next", "items", "colour"]') == (False, ["describe"])


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("share", [0.3, 0.5])
@pytest.mark.parametrize("seed", [1, 3, 4])
def test_a_written_field_that_varies_without_a_fault_is_a_finding(seed, share):
    class Garbling(DeclaredStore):
        def _answer(self, node, key, shelf):
            answer = super()._answer(node, key, shelf)
            return answer | {"colour": self._rng.random()} if self._rng.random() < share else answer

    result = judge(record_of(Garbling(case_of(objects=20, seed=seed))), Checks())
    assert "describe: colour" in [signature.error for signature in result.problems]
    assert "intended" not in "".join([*doubts_in(result), *(one.message for one in result.problems.values())])


@pytest.mark.parametrize(
    ("cause", "verdict", "faults"),
    [("a restart", "INVALID", 3), ("a slow task", "UNKNOWN", 3), ("upgrade", "INVALID", 2)],
)
def test_a_difference_that_a_line_could_excuse_must_recur_when_its_fault_is_repeated(cause, verdict, faults):
    class Sweeping(DeclaredStore):
        fault = "upgrade" if cause == "upgrade" else "kill"

        def restart(self, episode):
            for shelf in self.replicas[1].values() if cause == "a restart" or not self._restarts else ():
                shelf["is_swept"] = True
            super().restart(episode)

        def _answer(self, node, key, shelf):
            return super()._answer(node, key, shelf) | {"swept": "is_swept" in shelf}

    record = record_of(Sweeping(case_of(objects=8)))
    result = judge(record, Checks())
    assert (verdict_of(result), sum(event.type == "inject" for event in record.evidence.faults)) == (verdict, faults)
    assert 'ignore = ["swept"]' in "".join([*doubts_in(result), *(one.message for one in result.problems.values())])


def test_a_setting_that_shows_late_needs_time_and_is_not_ignored():
    class Queueing(DeclaredStore):
        def _answer(self, node, key, shelf):
            is_applied = now() > shelf["created_at"] + 2
            return super()._answer(node, key, shelf) | {"settings": {"limit": 17 if is_applied else 100}}

        def client_class(self):
            kind = super().client_class()
            setattr(kind, "operation create", replace(getattr(kind, "operation create"), body='{"limit": 17}'))
            return kind

    record = record_of(Queueing(case_of(watch_s=10)))
    lines = all_lines(Operations(record.observed.claims.operations).comparison)
    assert [line.word for line in lines] == ["settles_within"]


def test_a_change_may_clear_what_the_client_wrote_late():
    class Clearing(DeclaredStore):
        def _apply(self, node, name, key, value, receiver):
            super()._apply(node, name, key, value, receiver)
            if (shelf := self._shelf(node, key)) and name in ("paint", "clear"):
                shelf["cleared_at"] = min(shelf.get("cleared_at", 1e9), now() + 1) if name == "clear" else 1e9

        def _shown(self, shelf):
            shown = super()._shown(shelf)
            return shown | {"colour": 0} if shelf and now() > shelf.get("cleared_at", 1e9) else shown

        def client_class(self):
            kind = super().client_class()
            paint = replace(getattr(kind, "operation paint"), weight=5)
            clear = replace(paint, name="clear", send=method_of(partial(self.change, "clear")), arguments=Arguments({}))
            return type("Cleared", (kind,), {"operation paint": paint, "operation clear": clear})

    record = record_of(Clearing(case_of(objects=20, watch_s=3)))
    lines = all_lines(Operations(record.observed.claims.operations).comparison)
    assert (verdict_of(judge(record, Checks())), [line.word for line in lines]) == ("UNKNOWN", ["settles_within"])
