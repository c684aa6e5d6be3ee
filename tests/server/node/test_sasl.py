"""How Kafka clients log in, and what becomes of those that do not, or not rightly."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx
import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)
from secure_nodes import ROOT, SecureNodes
from server_processes import leased_network

from seatrial.server.kafka.auth.scram import ScramExchange, WrongCredentials, derived, salted_password
from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode
from seatrial.server.security.clients import distinguished_name

DEADLINE_S = 30


@pytest.fixture
def run(tmp_path: Path) -> Callable[..., None]:
    def start(scenario: Callable[[SecureNodes], Any], founders: int = 1, **settings: Any) -> None:
        async def whole(prefix: str) -> None:
            nodes = SecureNodes(tmp_path, prefix, founders, **settings)
            try:
                await nodes.start_founders()
                await asyncio.wait_for(scenario(nodes), 100)
            finally:
                await nodes.close()
            told = json.dumps(nodes.lines)
            assert not [secret for secret in (ROOT[1], "pass word") if secret in told], "a password is in the log"

        with leased_network() as prefix:
            asyncio.run(whole(prefix))

    return start


def admin(nodes: SecureNodes, number: int, user: str, password: str, mechanism: str = "PLAIN") -> AdminClient:
    return AdminClient(
        {
            "bootstrap.servers": f"{nodes.prefix}.{number}:9092",
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanisms": mechanism,
            "sasl.username": user,
            "sasl.password": password,
            "log_level": 0,
        }
    )


@pytest.mark.slow
@pytest.mark.full
def test_users_that_an_admin_client_makes_log_in_at_every_node_by_every_mechanism(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        def made() -> None:
            root = admin(nodes, 1, *ROOT)
            hashes = (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512)
            new = [
                UserScramCredentialUpsertion("bo,b=", ScramCredentialInfo(one, 5000), b"pass word") for one in hashes
            ]
            for change in new:
                root.alter_user_scram_credentials([change])["bo,b="].result(DEADLINE_S)
            described = root.describe_user_scram_credentials(["bo,b="])["bo,b="].result(DEADLINE_S)
            assert [(one.mechanism, one.iterations) for one in described.scram_credential_infos] == [
                (one, 5000) for one in hashes
            ]

        def logged_in(number: int, mechanism: str, password: str) -> bool:
            try:
                admin(nodes, number, "bo,b=", password, mechanism).list_topics(
                    timeout=5 if password == "pass word" else 1
                )
            except KafkaException:
                return False
            return True

        await asyncio.to_thread(made)
        await nodes.until(lambda: nodes.nodes[2].broker.metadata.security.is_used, nodes.readiness)
        for number, mechanism in ((1, "SCRAM-SHA-256"), (2, "SCRAM-SHA-512"), (2, "PLAIN")):
            assert await asyncio.to_thread(logged_in, number, mechanism, "pass word"), (number, mechanism)
            assert not await asyncio.to_thread(logged_in, number, mechanism, "password"), (number, mechanism)

        def forgotten() -> None:
            root = admin(nodes, 1, *ROOT)
            gone = UserScramCredentialDeletion("bo,b=", ScramMechanism.SCRAM_SHA_512)
            root.alter_user_scram_credentials([gone])["bo,b="].result(DEADLINE_S)
            with pytest.raises(KafkaException, match="does not exist"):
                root.alter_user_scram_credentials([gone])["bo,b="].result(DEADLINE_S)

        await asyncio.to_thread(forgotten)
        assert not await asyncio.to_thread(logged_in, 1, "SCRAM-SHA-512", "password")

    run(scenario, founders=2)


@pytest.mark.slow
@pytest.mark.full
def test_nothing_is_served_before_a_login_and_a_failed_one_ends_the_connection(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        early = await nodes.connect()
        assert (await early.ask(ApiKey.API_VERSIONS, 2)).error_code == 0
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await early.ask(ApiKey.METADATA, topics=None)

        large = await nodes.connect()
        large._writer.write((1 << 20).to_bytes(4, "big") + bytes(8))
        assert await large.is_hung_up_on(), "nobody keeps a megabyte for who has not logged in"

        unknown = await nodes.connect()
        answer = await unknown.ask(ApiKey.SASL_HANDSHAKE, mechanism="GSSAPI")
        assert answer.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM
        assert set(answer.mechanisms) == {"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"}
        assert await unknown.is_hung_up_on()

        unagreed = await nodes.connect()
        answer = await unagreed.ask(ApiKey.SASL_AUTHENTICATE, auth_bytes=b"\0root\0of all")
        assert answer.error_code == ErrorCode.ILLEGAL_SASL_STATE
        assert await unagreed.is_hung_up_on()

        for token in (b"\0root\0wrong", b"\0nobody\0of all", b"other\0root\0of all", b"root\0of all", b"\xff", b""):
            wrong = await nodes.connect()
            await wrong.ask(ApiKey.SASL_HANDSHAKE, mechanism="PLAIN")
            answer = await wrong.ask(ApiKey.SASL_AUTHENTICATE, auth_bytes=token)
            assert answer.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
            assert answer.error_message == "Authentication failed: Invalid username or password"
            assert await wrong.is_hung_up_on()

        known = await nodes.connect(ROOT)
        answer = await known.ask(ApiKey.SASL_HANDSHAKE, mechanism="PLAIN")
        assert answer.error_code == ErrorCode.ILLEGAL_SASL_STATE

    run(scenario)


@pytest.mark.slow
def test_old_clients_send_their_tokens_without_a_request_around_them(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        for token, is_right in ((b"\0root\0of all", True), (b"\0root\0wrong", False)):
            client = await nodes.connect()
            assert (await client.ask(ApiKey.SASL_HANDSHAKE, 0, mechanism="PLAIN")).error_code == 0
            if is_right:
                assert await client.exchange(token) == b""
                assert (await client.ask(ApiKey.METADATA, topics=None)).brokers
            else:
                with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                    await client.exchange(token)

    run(scenario)


@pytest.mark.slow
@pytest.mark.full
def test_where_sessions_end_clients_log_in_again_as_the_same_user(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        nodes.know({ROOT[0]: ROOT[1], "alice": "secret"})
        nodes.nodes[1]._security.users.reload_if_changed(1e9)
        client = await nodes.connect()
        for _ in range(2):
            assert (await client.log_in(*ROOT)).session_lifetime_ms == 1500
            assert (await client.ask(ApiKey.METADATA, topics=None)).brokers
        assert (await client.log_in("alice", "secret")).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        late = await nodes.connect(ROOT)
        await asyncio.sleep(1.6)
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await late.ask(ApiKey.METADATA, topics=None)

    run(scenario, kafka_sasl_session_ms=1500)


@pytest.mark.slow
def test_a_changed_users_file_counts_and_a_broken_one_does_not(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        users = nodes.nodes[1]._security.users
        nodes.know({"root": "new secret"})
        users.reload_if_changed(1e9)
        await nodes.connect(("root", "new secret"))
        nodes.users.write_text('root = "pass word')
        users.reload_if_changed(2e9)
        await nodes.connect(("root", "new secret"))
        assert [line["event"] for line in nodes.lines[1] if line["event"].startswith("users_")] == [
            "users_changed",
            "users_unusable",
        ]

    run(scenario)


def test_scram_takes_the_right_proof_and_no_other() -> None:
    """The example of RFC 7677."""
    salt = b"[m\x99h\x9d\x125\x8e\xec\xa0K\x14\x126\xfa\x81"
    kept = derived("user", 1, salt, 4096, salted_password("pencil", 1, salt, 4096))
    nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    last = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p="

    def begun() -> ScramExchange:
        exchange = ScramExchange({"user": kept}.get, nonce)
        told = exchange.answer(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO")
        assert told == f"r=rOprNGfwEbeRWgbNEkqO{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096".encode()
        return exchange

    right = begun()
    proof = b"dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
    assert right.answer(last + proof) == b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
    assert right.is_done and right.user == "user"
    for wrong in (b"x" + (last + proof)[1:], last.replace(b"rOpr", b"sOpr") + proof, last + proof.lower(), last, b""):
        exchange = begun()
        with pytest.raises(WrongCredentials):
            exchange.answer(wrong)
        assert not exchange.is_done


def test_a_certificate_s_owner_is_named_as_kafka_names_it() -> None:
    subject = ((("countryName", "DE"),), (("organizationName", "A, B"),), (("commonName", "alice"), ("userId", "7")))
    assert distinguished_name(subject) == "CN=alice+UID=7,O=A\\, B,C=DE"


@pytest.mark.slow
@pytest.mark.full
def test_the_http_api_knows_the_same_users_and_their_rights(run: Callable[..., None]) -> None:
    async def scenario(nodes: SecureNodes) -> None:
        nodes.know({ROOT[0]: ROOT[1], "alice": "secret"})
        nodes.nodes[1]._security.users.reload_if_changed(1e9)
        root = await nodes.connect(ROOT)
        creation = message("CreateAclsRequest").structure("AclCreation")(
            resource_type=2,
            resource_pattern_type=4,
            resource_name="kv/a",
            principal="User:alice",
            host="*",
            operation=3,
            permission_type=3,
        )
        assert (await root.ask(ApiKey.CREATE_ACLS, creations=[creation])).results[0].error_code == 0
        async with httpx.AsyncClient(base_url=nodes.url(1), trust_env=False, timeout=20) as http:

            async def status(method: str, path: str, user: tuple[str, str] | None) -> int:
                return (await http.request(method, path, auth=user)).status_code

            alice = ("alice", "secret")
            assert await status("PUT", "/api/v1/kv/a1", ROOT) == 200
            assert await status("GET", "/api/v1/kv/a1", alice) == 200
            assert await status("PUT", "/api/v1/kv/a1", alice) == 403
            assert await status("GET", "/api/v1/kv/b", alice) == 403
            for path in ("/api/v1/raft/info", "/metrics", "/api/v1/members"):
                assert [await status("GET", path, user) for user in (ROOT, alice, None)] == [200, 403, 401], path
            assert await status("GET", "/api/v1/kv/a1", ("alice", "wrong")) == 401
            assert await status("GET", "/healthz", None) == 200
            token = await http.get("/api/v1/raft/info", headers={"Authorization": "Bearer of nodes"})
            assert token.status_code == 200

    run(scenario, http_users=True, http_token="of nodes")


@pytest.mark.slow
@pytest.mark.full
def test_users_wait_until_every_node_knows_what_they_are(run: Callable[..., None]) -> None:
    """Node 2 greets the other one as an older release does, until it is upgraded."""

    async def scenario(nodes: SecureNodes) -> None:
        known, nodes.nodes[2].introductions._knowing = nodes.nodes[2].introductions._knowing, {}
        knowing = nodes.nodes[1].broker.knowing["security"]
        await nodes.until(lambda: not knowing, nodes.readiness)
        root = await nodes.connect(ROOT)
        new = message("AlterUserScramCredentialsRequest").structure("ScramCredentialUpsertion")
        alice = new(name="alice", mechanism=1, iterations=4096, salt=b"salt", salted_password=b"derived")

        async def altered() -> int:
            answer = await root.ask(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, upsertions=[alice])
            return int(answer.results[0].error_code)

        assert await altered() == ErrorCode.UNSUPPORTED_VERSION
        assert not nodes.nodes[1].broker.metadata.security.is_used
        nodes.nodes[2].introductions._knowing = known
        await nodes.until(lambda: knowing, nodes.readiness)
        assert await altered() == 0

    run(scenario, founders=2)
