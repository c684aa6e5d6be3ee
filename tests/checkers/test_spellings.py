"""A result is read under its usual names, and no verdict depends on a field that was not understood."""

import json

import pytest

from seatrial.cli.parser import run_arguments

NEVER = 2**63 - 1
PUT_1, PUT_2 = ({"Op": "put", "Key": "x", "Value": value} for value in (1, 2))
GET, CAS = {"Op": "get", "Key": "x"}, {"Op": "cas", "Key": "x", "Expect": 1, "Desired": 2}
WRONG_CAS = CAS | {"Expect": 7}


@pytest.fixture
def check(tmp_path, capsys):
    def checked(records):
        text = records if isinstance(records, str) else "".join(json.dumps(record) + "\n" for record in records)
        (tmp_path / "history").write_text(text)
        run_arguments(["check", str(tmp_path / "history"), "--json"])
        return json.loads(capsys.readouterr().out)

    return checked


def after_put(*operations):
    """Return Porcupine's records of a put of 1 and of these (input, output) pairs, one after the other."""
    return [
        {"ClientId": 0, "Input": given, "Call": 10 * number + 1, "Output": output, "Return": 10 * number + 5}
        for number, (given, output) in enumerate([(PUT_1, {}), *operations])
    ]


def got(value):
    return GET, {"Value": value}


@pytest.mark.parametrize("name", ["Result", "VAL", "read_value", "returnValue", "data"])
@pytest.mark.parametrize(("value", "validity"), [(1, "VALID"), (2, "INVALID")])
def test_a_read_has_its_value_under_any_usual_name(check, name, value, validity):
    verdict = check(after_put((GET, {name: value})))
    assert (verdict["validity"], verdict["warnings"]) == (validity, [])


@pytest.mark.parametrize(
    "output",
    [
        {"swapped": False},
        {"Succeeded": 0},
        {"Result": False},
        {"ok": False},
        {"ok": False, "swapped": False},
        {"ok": False, "applied": True},
        {"ok": True, "result": False},
        {"status": "mismatch"},
        False,
        {"status": "ok", "success": False},
        {"ok": True, "Applied": "FALSE"},
        {"Err": "", "Swapped": False},
    ],
    ids=str,
)
def test_a_cas_that_did_not_swap_has_no_effect_and_had_a_reason(check, output):
    assert check(after_put((WRONG_CAS, output), got(1)))["validity"] == "VALID"
    assert check(after_put((CAS, output), got(2)))["validity"] == "INVALID"
    assert check(after_put((CAS, output), got(1)))["validity"] == "INVALID"


@pytest.mark.parametrize("output", [{"Swapped": True, "Revision": 7}, {"result": "OK"}, {}, True, [1, 2]], ids=str)
def test_a_cas_that_swapped_has_its_effect(check, output):
    assert check(after_put((CAS, output), got(2)))["validity"] == "VALID"
    assert check(after_put((CAS, output), got(1)))["validity"] == "INVALID"


@pytest.mark.parametrize(
    "mark", [{"timeout": True}, {"TimedOut": 1}, {"Unknown": False, "Failed": True}, {"Err": "ErrMaybe"}]
)
def test_a_marked_call_has_an_unknown_outcome(check, mark):
    history = after_put((PUT_2, mark), got(1), got(2), (GET, {"Value": 0, **mark}), (CAS, {"Swapped": False, **mark}))
    assert check(history)["validity"] == "VALID"


def test_a_call_that_returns_at_the_end_of_time_has_an_unknown_outcome(check):
    *history, last = after_put(got(1), got(0))
    assert check([*history, last | {"Return": NEVER}])["validity"] == "VALID"
    assert check([*history, last])["validity"] == "INVALID"


@pytest.mark.parametrize("absent", [{"Present": False}, {"NotFound": True}, {"Err": "ErrNoKey"}])
def test_a_read_may_find_nothing(check, absent):
    assert check(after_put((GET | {"Key": "y"}, {"Value": 0, **absent})))["validity"] == "VALID"
    assert check(after_put((GET, {"Value": 1, **absent})))["validity"] == "INVALID"


@pytest.mark.parametrize(
    ("operations", "understood"),
    [
        ([(CAS, {"Mystery": False}), got(2)], "swapped"),
        ([(CAS, {"Mystery": False}), got(1)], "swapped"),
        ([(WRONG_CAS, {"ok": True, "Mystery": False}), got(1)], "swapped"),
        ([(GET, {"Mystery": 1})], "result"),
        ([got(1), (GET, {"Value": 0, "Mystery": True})], "timeout"),
        ([(PUT_2, {"Mystery": True}), got(1)], "timeout"),
        ([({"Op": "put", "Key": "x", "Mystery": 2}, {}), got(2)], "val"),
    ],
)
def test_a_verdict_that_depends_on_an_unknown_field_is_unknown(check, operations, understood):
    verdict = check(after_put(*operations))
    assert verdict["validity"] == "UNKNOWN"
    assert "unknown field 'Mystery'" in verdict["reason"] and understood in verdict["reason"]


@pytest.mark.parametrize(
    ("operations", "validity"),
    [
        ([(PUT_2, {"Mystery": True}), got(2)], "VALID"),
        ([got(1), (GET | {"Key": "y"}, {"Mystery": 3})], "VALID"),
        ([(GET | {"Key": "y"}, {"Mystery": 9})], "VALID"),
        ([({"Op": "put", "Key": "x", "Mystery": 5}, {}), got(None)], "VALID"),
        ([(CAS, {"ok": True, "Mystery": False}), got(2)], "VALID"),
        ([(CAS, {"Swapped": True, "Mystery": 3}), got(2)], "VALID"),
        ([(GET, {"Value": 2, "Mystery": True})], "INVALID"),
        ([(CAS, {"Mystery": False}), got(9)], "INVALID"),
        ([(PUT_2, {"Mystery": 1, "ok": True}), got(1)], "INVALID"),
    ],
)
def test_any_other_unknown_field_gets_a_warning(check, operations, validity):
    verdict = check(after_put(*operations))
    assert (verdict["validity"], verdict["warnings"]) == (validity, ["ignored the unknown field 'Mystery'"])


def with_field(name, values, last_read, *, in_output):
    """Return a put, a cas and a read, which have these values in a further field."""
    history = after_put((CAS, {}), got(last_read))
    for record, value in zip(history, values, strict=True):
        if in_output:
            record["Output"] = record["Output"] | {name: value}
        else:
            record |= record.pop("Input") | record.pop("Output") | {name: value}
    return history


@pytest.mark.parametrize("in_output", [False, True])
@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("endpoint", ["east", "west", "east"]),
        ("via", ["n1", "n2", "http://10.0.0.1:2379"]),
        ("revision", [0, 1, 1]),
        ("mod_revision", [1, 409, 410]),
        ("peer", ["0", "1", "2"]),
        ("raftTerm", [0, 0, 0]),
        ("took_ms", [0, 1, 0]),
        ("tls", [True, True, True]),
        ("scenario", ["failover", "failover", "failover"]),
        ("http", [200, 200, 200]),
        ("header", [{"raft_term": "1", "member_id": "0"}] * 3),
        ("took", [0.5, 1.0, 0.25]),
        ("header", [{"raft_term": 7, "member": "8e9e05c52164694d"}] * 3),
    ],
)
def test_a_field_whose_values_cannot_be_an_outcome_changes_no_verdict(check, name, values, in_output):
    verdict = check(with_field(name, values, 2, in_output=in_output))
    assert (verdict["validity"], verdict["warnings"]) == ("VALID", [f"ignored the unknown field '{name}'"])
    assert check(with_field(name, values, 1, in_output=in_output))["validity"] == "INVALID"


@pytest.mark.parametrize("in_output", [False, True])
@pytest.mark.parametrize(
    ("name", "values", "if_sound"),
    [
        ("rows", [1, 0, 1], "UNKNOWN"),
        ("http", [200, 412, 200], "UNKNOWN"),
        ("code", [0, 22, 0], "UNKNOWN"),
        ("reply", ["done", "PreconditionFailed", "done"], "UNKNOWN"),
        ("prev", [0, 7, 2], "UNKNOWN"),
        ("rows", [1, 0, 0], "UNKNOWN"),
        ("did", [False, False, False], "UNKNOWN"),
        ("not_leader", [0, 1, 0], "UNKNOWN"),
        ("prev", [0, 7, 7], "UNKNOWN"),
        ("http", [204, 204, 200], "VALID"),
        ("prev", [0, 1, 2], "VALID"),
        ("zone", ["east", "west", "east"], "VALID"),
    ],
)
def test_a_field_whose_values_could_be_the_outcome_is_doubted(check, name, values, if_sound, in_output):
    assert check(with_field(name, values, 2, in_output=in_output))["validity"] == if_sound
    verdict = check(with_field(name, values, 1, in_output=in_output))
    assert verdict["validity"] == "UNKNOWN" and f"'{name}'" in verdict["reason"]


@pytest.mark.parametrize(("operation", "read"), [((PUT_2, False), 1), ((CAS, 1), 2), ((CAS, {"Result": "lost"}), 2)])
def test_a_result_without_a_clear_meaning_decides_nothing(check, operation, read):
    verdict = check(after_put(operation, got(read)))
    assert verdict["validity"] == "UNKNOWN" and "result = " in verdict["reason"]


@pytest.mark.parametrize(
    ("given", "output"),
    [
        (CAS, {"ok": True, "applied": 0}),
        (CAS, 2),
        ({"Op": "cas", "Key": "x", "Old": 1, "New": 2, "From": "client", "Node": 1}, True),
        ({"Op": "cas", "Key": "x", "Expected": 1, "Value": 2, "NewValue": 0, "To": "server"}, True),
    ],
    ids=str,
)
def test_a_usual_name_with_another_meaning_does_not_change_a_write(check, given, output):
    assert check(after_put((given, output), got(2)))["validity"] == "VALID"
    assert check(after_put((given, output), got(1)))["validity"] == "INVALID"


@pytest.mark.parametrize("further", [{"v": 0}, {"data": {"term": 1}}, {"result": "ok"}, {"missing": 1}], ids=str)
def test_a_usual_name_with_another_meaning_does_not_change_a_read(check, further):
    of_empty_key = GET | {"Key": "empty"}, further  # Go omits an empty value.
    assert check(after_put(of_empty_key, (GET, further | {"value": 1})))["validity"] == "VALID"


@pytest.mark.parametrize("value", ["pending", "failed", {"pending": True}, {"present": False}], ids=str)
def test_a_stored_value_says_nothing_about_an_outcome(check, value):
    def history(read):
        operations = [("put", "old", "old"), ("put", value, value), ("get", None, read)]
        return [
            {"call": 10 * number, "return": 10 * number + 5, "op": f, "key": "x", "value": written, "output": output}
            for number, (f, written, output) in enumerate(operations)
        ]

    assert check(history(value))["validity"] == "VALID"
    assert check(history("old"))["validity"] == "INVALID"


@pytest.mark.parametrize("value", ["pending", "failed", "timeout", "false", {"pending": True}], ids=str)
def test_a_write_may_return_the_previous_value(check, value):
    writes = [(PUT_1 | {"Value": value}, 1), (PUT_2, value)]
    assert check(after_put(*writes, got(2)))["validity"] == "VALID"
    assert check(after_put(*writes, got(value)))["validity"] == "INVALID"


def test_the_value_of_another_key_does_not_hide_an_outcome(check):
    elsewhere = {"Op": "put", "Key": "y", "Value": "failed"}, {}
    assert check(after_put(elsewhere, (PUT_2, "failed"), got(1)))["validity"] == "VALID"


@pytest.mark.parametrize(("old", "new"), [(False, True), ("no", "yes"), ("failed", "done")])
def test_a_cas_may_return_the_previous_value(check, old, new):
    swap = [(PUT_1 | {"Value": old}, {}), (CAS | {"Expect": old, "Desired": new}, {"ok": True, "result": old})]
    swap_as_events = [{"f": "write", "value": old}, {"f": "cas", "value": [old, new], "result": old}]
    for read, validity in ((new, "VALID"), (old, "INVALID")):
        assert check(after_put(*swap, got(read)))["validity"] == validity
        assert check(events(*swap_as_events, {"f": "read", "value": read}))["validity"] == validity


@pytest.mark.parametrize("denial", [{"ok": False}, {"status": "fail"}, {"status": "mismatch"}], ids=str)
@pytest.mark.parametrize("read", [1, 2])
def test_a_cas_with_contradictory_results_decides_nothing(check, denial, read):
    verdict = check(after_put((CAS, {"swapped": True, **denial}), got(read)))
    assert verdict["validity"] == "UNKNOWN" and "another that it failed" in verdict["reason"]


@pytest.mark.parametrize(("arguments", "read"), [([1, 2], 2), ([7, 2], 1)])
def test_an_ok_cas_may_deny_its_swap_in_an_unknown_flag(check, arguments, read):
    for history in (
        after_put((CAS | {"Expect": arguments[0]}, {"status": "ok", "didSwap": False}), got(read)),
        events({"f": "cas", "value": arguments, "didSwap": False}, {"f": "read", "value": read}),
    ):
        verdict = check(history)
        assert verdict["validity"] == "UNKNOWN" and "'didSwap'" in verdict["reason"]


def test_an_empty_error_counts_only_if_success_is_null(check):
    empty = {"Err": {}}
    assert check(after_put((CAS, empty), (GET, {"Value": 2, **empty})))["validity"] == "VALID"
    assert check(after_put((PUT_2, empty), got(1)))["validity"] == "UNKNOWN"
    assert check(after_put((PUT_1, {"Err": None}), (PUT_2, empty), got(1), got(2)))["validity"] == "VALID"


@pytest.mark.parametrize("start", [NEVER - 12, 10**19])
@pytest.mark.parametrize(("read", "validity"), [(1, "VALID"), (2, "INVALID")])
def test_a_clock_may_pass_the_largest_integer(check, start, read, validity):
    history = [one | {name: one[name] + start for name in ("Call", "Return")} for one in after_put(got(read))]
    assert check(history)["validity"] == validity


def test_a_history_whose_values_are_all_in_an_unknown_field_is_unknown(check):
    history = after_put(({"Op": "put", "Key": "x", "Mystery": 1}, {}), (GET, {"Mystery": 2}))[1:]
    assert check(history)["validity"] == "UNKNOWN"


def test_empty_reads_with_an_unknown_field_are_unknown(check):
    verdict = check(events({"f": "read", "trace": "t"})[2:])
    assert (verdict["validity"], verdict["warnings"]) == ("UNKNOWN", ["ignored the unknown field 'trace'"])


def test_a_number_of_failed_attempts_does_not_excuse_a_stale_read(check):
    assert check(after_put((PUT_2, {"failed": 1}), got(2)))["validity"] == "VALID"
    assert check(after_put((PUT_2, {"failed": 1}), got(1)))["validity"] == "UNKNOWN"


@pytest.mark.parametrize("value", [False, 7])
def test_a_cas_that_returns_only_a_value_has_no_known_result(check, value):
    assert check(after_put((CAS, {"value": value}), got(2)))["validity"] == "UNKNOWN"


def test_the_revision_of_a_write_does_not_hide_a_stale_read(check):
    assert check(after_put((PUT_2, {"Revision": 2, "latency_ms": 3}), got(1)))["validity"] == "INVALID"


@pytest.mark.parametrize(("result", "validity"), [("timeout", "VALID"), ("fail", "VALID"), ("OK", "INVALID")])
def test_the_column_result_of_a_table_may_hold_the_outcome(check, result, validity):
    table = f"op,value,start,end,result\nput,1,1,2,ok\nput,2,3,4,{result}\nget,1,5,6,ok\n"
    assert check(table)["validity"] == validity


def events(*completions, written="value"):
    """Return the events of a write of 1, and of operations with these completions."""
    records = []
    for completion in ({"f": "write", written: 1}, *completions):
        asked = {"f": completion["f"]} if completion["f"] == "read" else completion
        for kind, fields in (("invoke", asked), ("ok", completion)):
            records.append({"type": kind, "client": 0, "key": "x", "time_ns": len(records), **fields})
    return records


def as_edn(records):
    maps = (" ".join(f":{name} {json.dumps(value)}" for name, value in record.items()) for record in records)
    return "".join(f"{{{one}}}\n" for one in maps)


def as_table(records):
    names = list(dict.fromkeys(name for record in records for name in record))
    rows = [names, *([json.dumps(one[name]).strip('"') if name in one else "" for name in names] for one in records)]
    return "\n".join(";".join(row) for row in rows)


@pytest.mark.parametrize("form", [list, json.dumps, as_edn, as_table])
@pytest.mark.parametrize(
    ("records", "validity"),
    [
        (events({"f": "read", "result": 1}), "VALID"),
        (events({"f": "read", "Result": 2}), "INVALID"),
        (events({"f": "read", "val": 1}, written="val"), "VALID"),
        (events({"f": "read", "mystery": 1}), "UNKNOWN"),
        (events({"f": "read", "value": 1}, written="mystery"), "UNKNOWN"),
        (events({"f": "read", "latency_ms": 1}), "INVALID"),
        (events({"f": "read", "value": 1, "mystery": 1}, {"f": "read", "mystery": 1}), "INVALID"),
        (events({"f": "cas", "value": [1, 2], "swapped": False}, {"f": "read", "value": 2}), "INVALID"),
        (events({"f": "cas", "value": [7, 2], "swapped": False}, {"f": "read", "value": 1}), "VALID"),
        (events({"f": "cas", "value": [1, 2], "mystery": 1}, {"f": "read", "value": 2}), "VALID"),
    ],
)
def test_events_are_read_alike_in_every_format(check, form, records, validity):
    verdict = check(form(records))
    assert verdict["validity"] == validity
    assert validity != "UNKNOWN" or "'mystery'" in verdict["reason"]
