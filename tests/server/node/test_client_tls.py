"""TLS of Kafka clients: who is let in, what a node refuses to start with, new certificates while it runs."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from struct import pack, unpack
from typing import Any

import pytest
import trustme
import uvloop
from secure_clients import Pair, authority_file, issue

from seatrial.env import RealClock, RealFiles
from seatrial.server.json_logging import Logger
from seatrial.server.kafka.context import ClientContext
from seatrial.server.net.kafka_listener import KafkaListener, ListenerLimits
from seatrial.server.option_parsers import Address
from seatrial.server.security.tls import ClientTls
from seatrial.server.transport.tls import BadCertificate, TlsFiles
from seatrial.server.transport_factory import read_whole

LOOPS = pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
NewLoop = Callable[[], asyncio.AbstractEventLoop]
READ = partial(read_whole, RealFiles())


class Echo:
    """Answers each frame with itself."""

    def handle(self, frame: memoryview, client: ClientContext) -> Any:
        assert not client.takes_files  # they would be sent in clear
        return [pack(">i", len(frame)), bytes(frame)]


class Bench:
    """A listener with certificates, and its log."""

    def __init__(self, pair: Pair, authority: Path | None = None) -> None:
        self.lines: list[dict[str, Any]] = []
        logger = Logger(lambda line: self.lines.append(json.loads(line)), RealClock(), "debug")
        self.listener = KafkaListener(Echo(), ListenerLimits(), logger, asyncio.get_running_loop())
        self.tls = ClientTls(files(pair, authority), READ, logger)
        self.port = 0

    async def start(self) -> None:
        async def create(factory: Callable[[], Any], host: str, port: int) -> asyncio.Server:
            server = await asyncio.get_running_loop().create_server(factory, host, port, **self.tls.listening)
            self.port = server.sockets[0].getsockname()[1]
            return server

        await self.listener.start(Address("127.0.0.1", 0), create)

    async def echo(self, client: ssl.SSLContext | None, *frames: bytes) -> ssl.SSLObject | None:
        """Send frames, and read them again; the connection's TLS side."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=client)
        try:
            writer.writelines(part for frame in frames for part in (pack(">i", len(frame)), frame))
            for frame in frames:
                (size,) = unpack(">i", await reader.readexactly(4))
                assert await reader.readexactly(size) == frame
            found: ssl.SSLObject | None = writer.get_extra_info("ssl_object")
            return found
        finally:
            writer.close()


def files(pair: Pair, authority: Path | None = None) -> TlsFiles:
    return TlsFiles(
        certificate=str(pair.certificate),
        key=str(pair.key),
        authority=str(authority) if authority else None,
        options="--kafka-tls",
    )


def run(new_loop: NewLoop, scenario: Callable[[Bench], Awaitable[None]], pair: Pair, ca: Path | None = None) -> None:
    async def whole() -> None:
        bench = Bench(pair, ca)
        await bench.start()
        try:
            await asyncio.wait_for(scenario(bench), 60)
        finally:
            await bench.listener.close()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(whole())


def trusting(authority: trustme.CA, shown: Pair | None = None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(context)
    if shown is not None:
        context.load_cert_chain(shown.certificate, shown.key)
    return context


@pytest.mark.full
@LOOPS
def test_frames_of_any_size_go_through_tls_and_nothing_goes_in_clear(new_loop: NewLoop, tmp_path: Path) -> None:
    authority = trustme.CA()

    async def scenario(bench: Bench) -> None:
        large = bytes(range(256)) * 12_000
        await bench.echo(trusting(authority), b"\0\0small", large, b"\0\0last", large)
        with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
            await bench.echo(None, b"\0\0in clear")
        with pytest.raises(ssl.SSLCertVerificationError):
            await bench.echo(trusting(trustme.CA()), b"\0\0of another authority")

    run(new_loop, scenario, issue(tmp_path, authority, "server"))


@LOOPS
def test_with_an_authority_for_clients_each_must_show_a_certificate_of_it(new_loop: NewLoop, tmp_path: Path) -> None:
    authority, theirs = trustme.CA(), trustme.CA()
    known = issue(tmp_path, theirs, "known")
    stranger = issue(tmp_path, trustme.CA(), "stranger")

    async def scenario(bench: Bench) -> None:
        await bench.echo(trusting(authority, known), b"\0\0hello")
        for shown in (None, stranger):
            with pytest.raises((ssl.SSLError, ConnectionError, asyncio.IncompleteReadError)):
                await bench.echo(trusting(authority, shown), b"\0\0hello")

    run(new_loop, scenario, issue(tmp_path, authority, "server"), authority_file(tmp_path, theirs))


@pytest.mark.full
@LOOPS
def test_changed_files_count_for_the_next_connection_and_useless_ones_never(new_loop: NewLoop, tmp_path: Path) -> None:
    """Both the server's certificate and the clients' authority are new; half of a pair changes nothing."""
    old, new, old_clients, new_clients = (trustme.CA() for _ in range(4))
    before, after = (issue(tmp_path, clients, "client") for clients in (old_clients, old_clients))
    pair, ca = issue(tmp_path, old, "server"), authority_file(tmp_path, old_clients)

    async def scenario(bench: Bench) -> None:
        await bench.echo(trusting(old, before), b"\0\0old")
        key = pair.key.read_bytes()
        issue(tmp_path, new, "server")
        new_key = pair.key.read_bytes()
        pair.key.write_bytes(key)
        for second in (10, 20):
            bench.tls.reload_if_changed(second)
        assert [line["event"] for line in bench.lines] == ["certificates_unusable"]
        await bench.echo(trusting(old, before), b"\0\0still old")
        pair.key.write_bytes(new_key)
        authority_file(tmp_path, new_clients)
        bench.tls.reload_if_changed(30)
        assert bench.lines[-1]["event"] == "certificates_changed"
        shown = issue(tmp_path, new_clients, "client")
        await bench.echo(trusting(new, shown), b"\0\0new")
        with pytest.raises(ssl.SSLCertVerificationError):
            await bench.echo(trusting(old, shown), b"\0\0trusts the old one")
        shown = issue(tmp_path, old_clients, "client")
        with pytest.raises((ssl.SSLError, ConnectionError, asyncio.IncompleteReadError)):
            await bench.echo(trusting(new, after), b"\0\0is of the old one")

    run(new_loop, scenario, pair, ca)


def test_files_that_cannot_be_used_are_refused_with_the_reason(tmp_path: Path) -> None:
    authority = trustme.CA()
    good, other = issue(tmp_path, authority, "server"), issue(tmp_path, authority, "other")
    text = tmp_path / "text"
    text.write_text("no certificate")
    missing = tmp_path / "missing"
    expired = issue(tmp_path, authority, "expired", expired=True)
    wrong = {
        f"--kafka-tls-cert {missing}: No such file": files(Pair(missing, good.key)),
        f"--kafka-tls-key {missing}: No such file": files(Pair(good.certificate, missing)),
        f"--kafka-tls-ca {missing}: No such file": files(good, missing),
        f"--kafka-tls-key {other.key} is not the key of": files(Pair(good.certificate, other.key)),
        "are not a certificate and its key in PEM": files(Pair(text, good.key)),
        f"--kafka-tls-ca {text} holds no certificates": files(good, text),
        "would be rejected by clients: certificate has expired": files(expired),
    }
    for message, paths in wrong.items():
        with pytest.raises(BadCertificate, match=message.replace(".", r"\.")):
            ClientTls(paths, READ, Logger(lambda line: None, RealClock(), "debug"))
