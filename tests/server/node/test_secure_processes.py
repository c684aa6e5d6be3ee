"""Real nodes whose clients must be somebody, and real clients."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
import trustme
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from secure_clients import authority_file, issue
from server_processes import HTTP, Servers, leased_network, servers, until

from seatrial.cli.members_command import MembersOptions, members_command

pytestmark = pytest.mark.slow
DEADLINE_S = 60


@pytest.mark.full
@pytest.mark.parametrize("uvloop", ["true", "false"])
def test_a_client_with_a_certificate_writes_over_tls_and_one_without_does_not(uvloop: str, tmp_path: Path) -> None:
    authority = trustme.CA()
    # Each test has addresses of its own, so the certificate is for a name, and clients do not look at it.
    server, client = issue(tmp_path, authority, "server", "broker"), issue(tmp_path, authority, "client")
    ca = authority_file(tmp_path, authority)
    tls = ["--kafka-tls-cert", str(server.certificate), "--kafka-tls-key", str(server.key), "--kafka-tls-ca", str(ca)]
    with servers(tmp_path, 1, *tls, "--uvloop", uvloop, "--auto-create-topics") as cluster:
        trusting = {
            "bootstrap.servers": cluster.bootstrap,
            "security.protocol": "SSL",
            "ssl.ca.location": str(ca),
            "ssl.endpoint.identification.algorithm": "none",
            "log_level": 0,
        }
        shown = {"ssl.certificate.location": str(client.certificate), "ssl.key.location": str(client.key)}
        producer = Producer({**trusting, **shown})
        failures: list[object] = []
        for number in range(1000):
            producer.produce("t", str(number) * 500, on_delivery=lambda error, _: failures.append(error))
        assert producer.flush(DEADLINE_S) == 0
        assert failures == [None] * 1000
        with pytest.raises(Exception, match="_TRANSPORT"):
            AdminClient(trusting).list_topics(timeout=2)


@pytest.mark.full
@pytest.mark.parametrize("of", ["kafka", "http"])
def test_a_node_with_useless_certificates_ends_before_it_touches_its_directory(of: str, tmp_path: Path) -> None:
    node = ["--node-id", "1", "--data-dir", str(tmp_path / "data"), "--kafka-addr", "127.0.0.1:0"]
    node += ["--raft-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"]
    expired = issue(tmp_path, trustme.CA(), "server", expired=True)
    tls = [f"--{of}-tls-cert", str(expired.certificate), f"--{of}-tls-key", str(expired.key)]
    ended = subprocess.run([sys.executable, "-m", "seatrial.server", *node, *tls], capture_output=True, text=True)
    assert ended.returncode == 64
    assert f"--{of}-tls-cert" in ended.stderr and "certificate has expired" in ended.stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.full
def test_over_https_a_node_joins_and_is_promoted_and_a_new_certificate_is_taken(tmp_path, monkeypatch, capsys):
    def members(server, action="list", *arguments):
        members_command(action, arguments, MembersOptions(http=server.http, json=True))
        return json.loads(capsys.readouterr().out)

    def done(*asked):
        return until(lambda: members(*asked).get("members"), lambda: members(*asked))

    authority = trustme.CA()
    monkeypatch.setenv("SSL_CERT_FILE", str(authority_file(tmp_path, authority)))
    with leased_network() as prefix:
        pair = issue(tmp_path, authority, "server", f"{prefix}.1", f"{prefix}.2")
        cluster = Servers(prefix, tmp_path, 1, ("--http-tls-cert", pair.certificate, "--http-tls-key", pair.key))
        first = cluster.nodes[1]
        in_clear, first.http = first.http, f"https://{prefix}.1:9644"
        try:
            first.start()
            done(first)
            with pytest.raises(httpx.TransportError):
                HTTP.get(f"{in_clear}/healthz")
            second = cluster.join(2)
            second.http = f"https://{prefix}.2:9644"
            until(lambda: second.events("joined"), second.log.read_text)
            assert len(done(second, "promote", "2")) == 2  # which it passes on to the leader
            issue(tmp_path, trustme.CA(), "server", f"{prefix}.1")
            until(lambda: "CERTIFICATE_VERIFY_FAILED" in members(first).get("error", ""), first.log.read_text)
        finally:
            cluster.close()
