"""`seatrial check` on what Jepsen, Maelstrom and Porcupine leave behind."""

import json
import random

import pytest

from seatrial.checkers.base import Evidence
from seatrial.checkers.formats.loader import load
from seatrial.checkers.linear.string_kv import StringKv
from seatrial.checkers.linear.user_model import linearizable
from seatrial.cli.parser import run_arguments

EVENTS = """\
0\t:invoke\t:write\t3
0\t:ok\t:write\t3
:nemesis\t:info\t:start\t"Cut off {:n1 #{:n2}}"
1   :invoke :cas    [3 4]
1   :info   :cas    :timed-out
0\t:invoke\t:write\t5
0\t:fail\t:write\t5\t[:unavailable "no leader"]
2\t:invoke\t:read\tnil
2\t:ok\t:read\t"""
PREFIXES = [
    "",
    "INFO  jepsen.util - ",
    "INFO [2024-03-01 10:00:00,120] jepsen worker 0 - jepsen.util ",
    "2024-03-01 10:00:00,120{GMT}\tINFO\t[jepsen worker 0] jepsen.print: ",
]


@pytest.fixture
def check(tmp_path, capsys):
    def checked(text, *options, path=tmp_path / "history"):
        if text is not None:
            path.write_text(text)
        run_arguments(["check", str(path), "--json", *options])
        return json.loads(capsys.readouterr().out)

    return checked


def edn(*events):
    return "".join(f"{{:process {who}, :type :{kind}, :f :{f}, :value {value}}}\n" for who, kind, f, value in events)


@pytest.mark.parametrize("prefix", PREFIXES)
@pytest.mark.parametrize(("read", "validity"), [(3, "VALID"), (4, "VALID"), (5, "INVALID")])
def test_a_log_is_judged_by_the_events_among_its_lines(check, prefix, read, validity):
    events = "".join(f"{prefix}{line}\n" for line in f"{EVENTS}{read}".splitlines())
    verdict = check(f"INFO  jepsen.core - Worker 0 starting\n{events}INFO  jepsen.core - Run complete\n")
    assert verdict["validity"] == validity
    assert all(10 in anomaly["detail"]["lines"] for anomaly in verdict["anomalies"])


def test_an_event_that_is_cut_off_is_unknown_at_the_end_and_an_error_before_it(check):
    assert "cut off (line 9 is truncated)" in check(EVENTS)["reason"]
    assert "line 4: damaged" in check(EVENTS.replace("[3 4]", "[3"))["reason"]


@pytest.mark.parametrize(("read", "validity"), [("[7 1]", "VALID"), ("[7 2]", "INVALID")])
def test_a_store_stands_for_its_latest_test(check, tmp_path, read, validity):
    test = tmp_path / "lin-kv" / "20240301T100000.000Z"
    test.mkdir(parents=True)
    assert "neither it nor its subdirectory latest/ has" in check(None, path=tmp_path)["reason"]
    (tmp_path / "latest").symlink_to(test)
    written = (0, "invoke", "write", "[7 1]"), (0, "ok", "write", "[7 1]")
    (test / "history.edn").write_text(edn(*written, (1, "invoke", "read", "[7 nil]"), (1, "ok", "read", read)))
    assert check(None, path=tmp_path)["validity"] == check(None, path=test)["validity"] == validity


@pytest.mark.parametrize(("lost", "validity"), [(0, "VALID"), (1, "INVALID")])
def test_a_dozen_concurrent_appends_are_read_in_any_order_and_none_is_lost(check, lost, validity):
    appends = [(n, kind, "append", f'"<{n}>"') for kind in ("invoke", "ok") for n in range(12)]
    read = "".join(f"<{n}>" for n in reversed(range(lost, 12)))
    text = edn(*appends, (0, "invoke", "get", "nil"), (0, "ok", "get", f'"{read}"'))
    assert check(text, "--model", "string-kv")["validity"] == validity
    assert "--model string-kv" in check(text)["reason"]


@pytest.mark.full
def test_strings_are_judged_as_by_a_search_that_tells_all_of_them_apart(tmp_path):
    def step(state, f, value, answer):
        if f == "get":
            return state if answer in (..., state) else None
        return value if f == "put" else state + value

    rng, seen = random.Random(1), set()
    for _ in range(200):
        events, under_way = [], {}
        for client in rng.choices(range(3), k=12):
            if client in under_way:
                events.append((client, rng.choice(["ok", "ok", "ok", "info"]), *under_way.pop(client)))
            else:
                under_way[client] = rng.choice(["get", "put", "append"]), rng.choice(['""', '"a"', '"b"', '"ab"'])
                events.append((client, "invoke", *under_way[client]))
        (tmp_path / "history").write_text(edn(*events))
        evidence = Evidence(history=load(tmp_path / "history").history)
        expected = linearizable(step, "").check(evidence).validity
        assert StringKv().check(evidence).validity is expected, events
        seen.add(expected.name)
    assert {"VALID", "INVALID"} <= seen
