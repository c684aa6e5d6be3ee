"""Address parsing, the loopback test, and the check for requests from other sites."""

import pytest

from seatrial.http_guard import cross_site_error
from seatrial.inputs.addresses import is_loopback, parse_address
from seatrial.server.option_parsers import read_address


@pytest.mark.parametrize("host", ["127.0.0.1", "127.77.3.2", "localhost", "LocalHost", "::1", "[::1]", "::ffff:7f00:1"])
def test_loopback_hosts_are_recognized(host):
    assert is_loopback(host)


@pytest.mark.parametrize("host", ["127.example", "127.0.0.1.example", "localhost.example", "0.0.0.0", "10.0.0.1", ""])
def test_other_hosts_require_a_token(host):
    assert not is_loopback(host)
    assert not read_address(f"{host}:80").is_loopback


@pytest.mark.parametrize("text", ["host", "host:", ":80", "host:65536", "host:-1", "host:٨٠", "::1:80", "[::1:80"])
def test_a_malformed_address_is_rejected(text):
    with pytest.raises(ValueError, match="is not host:port"):
        parse_address(text)


def test_addresses_are_parsed():
    assert parse_address("[::1]:80") == ("::1", 80)
    assert parse_address(":80", strict=False) == ("", 80)


@pytest.mark.parametrize(
    ("method", "host", "origin", "is_served"),
    [
        ("POST", "127.0.0.1:80", None, True),
        ("POST", "[::1]", None, True),
        ("POST", None, None, True),
        ("POST", "localhost:80", "http://localhost:80", True),
        ("POST", "localhost:80", "http://localhost:81", False),
        ("DELETE", "127.0.0.1:80", "null", False),
        ("GET", "127.example:80", None, False),
        ("POST", "other.example", "http://other.example", False),
    ],
)
def test_requests_from_other_sites_are_rejected(method, host, origin, is_served):
    assert (cross_site_error(method, host, origin, loopback_only=True) is None) == is_served
