import json
import re

import pytest

from seatrial.checkers.answers.sequences import ChangeSequence, Step
from seatrial.harness.drivers.toml_driver import TomlDriver
from seatrial.harness.operations.operations_workload import OperationsWorkload

BASE = 'name = "s"\ncommand = ["true"]\nports = { peer = 7000 }\n'
HTTP = 'endpoints = { http = "http://{peer_address}" }\n[recording]\nfile = "requests.jsonl"\nobject = "/{key}"\n'
RESP = '[client]\nprotocol = "resp"\n'


def workload(tmp_path, text, *requests):
    header = {"format": "seatrial-recording", "version": 1, "protocol": "http"}
    rows = [dict(zip(("method", "path"), line.split(), strict=True), status=200) for line in requests]
    if rows:
        (tmp_path / "requests.jsonl").write_text("\n".join(map(json.dumps, [header, *rows])))
    (tmp_path / "s.toml").write_text(text)
    return OperationsWorkload(kind=TomlDriver(tmp_path / "s.toml").clients["operations"])


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (BASE + RESP + 'port = "pear"', "there is no port 'pear'"),
        (BASE + RESP + 'python = "client.py:Client"', "needs exactly one of"),
        (BASE + '[client]\npassword = "a"', 'require protocol = "resp"'),
        (BASE + RESP + '[recording]\nfile = "a"\nobject = "/{key}"', "names its keys itself"),
        (BASE + RESP + "[operations]\nSET = { reads = true }", "SET cannot have reads"),
        (BASE + RESP + '[operations]\nobject = { path = "/a" }', "object cannot have path"),
        (BASE + RESP + '[operations]\nSET = { unordered = ["a"] }', "describe a read"),
        (BASE + '[recording]\nfile = "a"\nobject = "/{key}"', "requires http under [endpoints]"),
        (BASE + HTTP.replace('object = "/{key}"', ""), "object is missing"),
        (BASE + HTTP.replace("/{key}", "/{key}/rows"), "must be a path that ends in /{key}"),
        (BASE + HTTP + '[operations]\nshow = { path = "/{key}", omit = true }', "omit applies only"),
    ],
)
def test_a_mistake_in_the_file_is_named(tmp_path, text, error):
    with pytest.raises(ValueError, match=re.escape(error)):
        workload(tmp_path, text)


@pytest.mark.parametrize(
    ("more", "requests", "error"),
    [
        ("", (), "there is no such recording"),
        ("", ("GET /a",), "has no accepted change of an object at /{key}"),
        ("", ("PUT /a",), "has no read of an object"),
        ('[operations]\n"PUT /{kye}" = { omit = true }', ("PUT /a", "GET /a"), "did you mean 'PUT /{key}'"),
    ],
)
def test_a_recording_that_cannot_test_anything_is_rejected(tmp_path, more, requests, error):
    with pytest.raises(ValueError, match=re.escape(error)):
        workload(tmp_path, BASE + HTTP + more, *requests).load_source()


def test_a_recording_declares_the_time_of_its_queue_in_the_line_that_a_run_names(tmp_path):
    text = f"{BASE}{HTTP}[operations.object]\nsettles_within = 3"
    assert workload(tmp_path, text).log.settings.declared["object"].settles_within == 3


def test_a_script_needs_no_recording_and_gets_the_settings_of_the_file(tmp_path):
    settings = (
        '[client]\ntimeout = 7\n[operations]\nobject = { ignore = ["*.age"] }\n"PUT /{key}" = { deferred = true }'
    )
    scripted = workload(tmp_path, BASE + HTTP + settings)
    scripted.use_cohort(None, [ChangeSequence((Step("PUT /{key}", {}), Step("GET /{key}", {})))])
    scripted.load_source()
    declared = scripted.log.settings.declared
    assert (declared["object"].ignore, declared["PUT /{key}"].deferred, scripted.kind.timeout) == (("*.age",), True, 7)
    with pytest.raises(ValueError, match="no change 'create'"):
        scripted.use_cohort(None, [ChangeSequence((Step("create", 1),))])
