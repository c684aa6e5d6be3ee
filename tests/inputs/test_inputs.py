"""What people write is read as they meant it, or refused with its place and the nearest right name."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from seatrial.inputs.durations import format_ms, seconds
from seatrial.inputs.files import toml_of
from seatrial.inputs.plugins import imported_libraries
from seatrial.inputs.structs import parse_struct, parse_struct_json
from seatrial.inputs.suggestions import invalid_choice_message, nearest, unknown_name_message
from seatrial.sim.case import Case

KNOWN = ("latency", "slow_close", "environment")


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("latencey", "latency"),
        ("LATENCY", "latency"),
        ("slow-close", "slow_close"),
        ("env", "environment"),
        ("gremlins", None),
        ("", None),
    ],
)
def test_the_nearest_name_is_found(name: str, meant: str | None) -> None:
    assert nearest(name, KNOWN) == meant


def test_an_unknown_name_is_told_with_the_nearest_and_all_there_are() -> None:
    assert unknown_name_message("fault", "latencey", KNOWN) == (
        "there is no fault 'latencey'; did you mean 'latency'? There are: latency, slow_close, environment"
    )
    assert (
        unknown_name_message("fault", "x", KNOWN)
        == "there is no fault 'x'; there are: latency, slow_close, environment"
    )
    assert invalid_choice_message("fsnc", ("fsync", "os")) == "'fsnc' is not one of fsync, os; did you mean 'fsync'?"


def test_a_name_of_a_megabyte_is_told_in_a_line() -> None:
    assert len(unknown_name_message("fault", "x" * (1 << 20), KNOWN)) < 200


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("90s", 90),
        ("1m30s", 90),
        ("1h 2m", 3720),
        ("2m", 120),
        ("500ms", 0.5),
        ("1.5 s", 1.5),
        ("7", 7),
        ("1s500ms", 1.5),
        ("2M", 120),
    ],
)
def test_durations_are_read(text: str, expected: float) -> None:
    assert seconds(text) == expected


@pytest.mark.parametrize("text", ["", "s", "-3s", "3 days", "1e3s", "half", "2m30", "1,5s", "1m x", "30s 5"])
def test_a_bad_duration_is_refused_with_examples(text: str) -> None:
    with pytest.raises(ValueError, match="write for example 30s"):
        seconds(text)


@pytest.mark.parametrize(
    ("milliseconds", "text"), [(0.5, "0.5 ms"), (5000, "5 s"), (-2_887_590, "-48.1 min"), (3.6e12, "1,000,000 h")]
)
def test_durations_are_formatted_without_exponents(milliseconds, text):
    assert format_ms(milliseconds) == text


TEXT = '# α\nname = "é"\r\n[ports]\npeer = 7000\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_toml_is_read_in_every_unicode_encoding(encoding: str) -> None:
    assert toml_of(TEXT.encode(encoding)) == {"name": "é", "ports": {"peer": 7000}}


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"a = 1\nb = own\n", 'line 2, column 5: invalid value: b = own; put text in straight "quotes"'),
        ("a = “x”".encode(), "line 1, column 5: invalid value"),
        ("a =\xa01".encode(), "line 1, column 4: invalid value: a =\xa01; this is a non-ASCII space"),
        (b"a = 90s", "line 1, column 7: expected newline"),
        (b"a = 1\r\n\r\n[b", "line 3, column 3: expected ']'"),
        (b"a", "line 1, column 2: expected '='"),
        ("a = 1\nb = 'é'".encode("latin-1"), "line 2: byte 0xe9 is not UTF-8; save the file as UTF-8"),
    ],
)
def test_what_is_no_toml_is_told_with_line_and_column(data: bytes, said: str) -> None:
    with pytest.raises(ValueError) as refused:
        toml_of(data)
    assert said in str(refused.value)


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ({"levl": "core"}, "there is no key 'levl'; did you mean 'level'? There are: level, seed"),
        ({"level": "cor", "seed": 1}, "level: 'cor' is not one of core, full; did you mean 'core'?"),
        ({"network": {"dely_us": 1}}, "network: there is no key 'dely_us'; did you mean 'delay_us'?"),
        ({"faults": [{"kin": "x"}]}, "faults[0]: there is no key 'kin'; did you mean 'kind'?"),
        ({"level": "core", "seed": "x"}, "seed: Expected int, got str"),
        ({"level": "core"}, "seed is missing"),
    ],
)
def test_a_wrong_key_or_choice_is_told_with_its_place(table: dict[str, object], said: str) -> None:
    with pytest.raises(ValueError) as refused:
        parse_struct(table, Case)
    assert said in str(refused.value)


def test_json_is_told_apart_from_what_does_not_fit() -> None:
    with pytest.raises(ValueError, match="not JSON"):
        parse_struct_json(b"{", Case)
    with pytest.raises(ValueError, match="did you mean 'seed'"):
        parse_struct_json(b'{"sed": 1}', Case)


def test_the_libraries_of_a_client_omit_its_neighbors_and_the_standard_library(tmp_path):
    (tmp_path / "stubs").mkdir()
    (tmp_path / "stubs/kv_pb2.py").write_text("from google.protobuf import descriptor\n")
    (tmp_path / "client.py").write_text("import grpc, json, seatrial.api\nfrom stubs import kv_pb2\n")
    libraries = imported_libraries([tmp_path / "client.py"])
    assert libraries == ["google", "google.protobuf", "google.protobuf.descriptor", "grpc"]


GRPC_CLIENT = """
import os
import grpc

channel = grpc.insecure_channel("127.0.0.1:1")
if not (child := os.fork()):
    os._exit(len(os.listdir("/proc/self/task")))
threads_of_fork = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
result = threads_of_fork, "GRPC_ENABLE_FORK_SUPPORT" in os.environ
"""


@pytest.mark.slow
def test_a_clients_grpc_library_starts_no_thread_in_a_fork(tmp_path):
    (tmp_path / "client.py").write_text(GRPC_CLIENT)
    script = "from seatrial.inputs.plugins import find; print(find('client.py:result'))"
    environment = {name: text for name, text in os.environ.items() if not name.startswith("GRPC_")}
    output = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, env=environment, timeout=100)
    assert output == b"(1, False)\n"
