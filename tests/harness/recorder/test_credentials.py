"""A recording loses the secrets of variables and doubtful names, and keeps the data that only looks like them."""

import json

import pytest

from seatrial.harness.recorder.credentials import Credentials

VARIABLES = {
    "LICENSE_TOKEN": "FAKE-c",
    "API_SECRET": "FAKE/env 0001",
    "DB_PASSWORD": "orders",
    "REGION": "eu-west-1",
    "DB_PASS": "FAKEsecret",
}


@pytest.mark.parametrize(
    "body",
    [
        {"session_id": "FAKE-session-0003"},
        {"env": [{"name": "DB_PASSWORD", "value": "FAKE-pair"}]},
        {"Value": "FAKE-pair", "Key": "STRIPE_KEY"},
        {"key": "db_password", "value": "FAKE"},
        {"db_pass": "FAKE", "adminPwd": "FAKE", "env": {"STRIPE_KEY": "FAKE"}, "list": ["STRIPE_KEY=FAKE"]},
        {"ssh_key": "-----BEGIN OPENSSH PRIVATE KEY-----\nFAKE\n-----END OPENSSH PRIVATE KEY-----"},
        {"note": "it is FAKEsecret."},
        {"plan": "FAKE-c"},
        {"note": "made with FAKE/env 0001."},
    ],
)
def test_a_secret_is_removed_from_a_body(body):
    cleaned = Credentials(VARIABLES).in_body(json.dumps(body))
    assert "FAKE" not in cleaned and json.loads(cleaned).keys() == body.keys()


def test_the_value_of_a_variable_is_removed_from_paths_headers_texts_and_bytes():
    credentials = Credentials(VARIABLES)
    assert credentials.in_path("/a/FAKE%2Fenv%200001?key=FAKE-query-0002") == "/a/REDACTED?key=REDACTED"
    assert "FAKE" not in credentials.in_path("/a?app_key=FAKE-query-0005&Key=FAKE-query-0006&appKey=FAKE-query-0007")
    assert credentials.in_headers([("x-plan", "a FAKE/env 0001")]) == [("x-plan", "a REDACTED")]
    assert credentials.in_body("<a>FAKE/env 0001</a>") == "<a>REDACTED</a>"
    assert credentials.in_bytes(b"\xff\x0dFAKE/env 0001") == b"\xff\x0dREDACTED_____"


def test_data_is_kept():
    credentials = Credentials(VARIABLES)
    issued = '{"session_id": "issued-by-the-server"}'
    assert credentials.in_body(issued, is_response=True) == issued
    for path in (
        "/orders/a?key=user-1&sort_key=a-long-name-of-data",
        "/rooms/named-by-the-client",
        "/a?key=issued-by-the-server",
    ):
        assert credentials.in_path(path) == path
    for body in (
        issued,
        '{"session_id": "named-by-the-client", "orders": "eu-west-1"}',
        '{"key": "token-of-a-long-name", "value": "x"}',
    ):
        assert credentials.in_body(body) == body
