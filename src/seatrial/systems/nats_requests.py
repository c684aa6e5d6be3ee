"""Sends requests to the API of NATS JetStream, and tells its rejections from its other errors."""

import asyncio
import json
import re
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, ClassVar, NamedTuple

from nats.errors import NoRespondersError

from seatrial.api import Client, Failed
from seatrial.systems.nats_streams import connected

PREFIX = "OPERATIONS_"  # of the names of the streams
TENANT = "tenant"  # the name of an account with a quota, and the name and the password of its user
REPORT_S = 0.5  # A server reports all its streams at once, so one report answers the reads of this period.
INVALID_CONFIGURATION = 10052
# These errors have a status of 500 or 503, although the server has checked the request and changed nothing.
REJECTION = re.compile(
    r"maximum (messages|bytes).* exceeded|too? large|no message found|message not found|stream store EOF"
    r"|not permitted|can ?not be updated|insufficient storage|already (exists|in use)"
)


class Rejected(Failed):
    """A request that the server has refused."""


class Message(NamedTuple):
    subject: str  # the last token
    body: bytes
    headers: Mapping[str, str] | None = None


class Report(NamedTuple):
    """A server's replicas by name, with the time and the counts of changes at which it was asked."""

    replicas: dict[str, Any]
    time_s: float
    changes: Counter[str]


def subject_of(key: str, token: str) -> str:
    return f"operations.{key}.{token}"


def parsed(response: Any) -> Any:
    """Return the fields of a response, or raise its error."""
    if (response.headers or {}).get("Status") == "503":
        raise Failed("no responders")
    answer = json.loads(response.data or b"{}")
    if not (error := answer.get("error")):
        return answer
    is_invalid = 400 <= error["code"] < 500 or error.get("err_code") == INVALID_CONFIGURATION
    description = error.get("description", "")
    raise (Rejected if is_invalid or REJECTION.search(description) else RuntimeError)(description)


class JetStreamClient(Client):
    """A connection to one server."""

    timeout = 4
    changes: ClassVar[Counter[str]] = Counter()  # by key, of all clients. Each makes the reports on its key obsolete.
    report: Report | None = None

    async def open(self) -> None:
        login = {"user": TENANT, "password": TENANT} if TENANT in self.node.endpoints else {}
        self.server = await connected(self.node, **login)

    async def close(self) -> None:
        await self.server.close()

    async def exchange(self, subject: str, payload: bytes, headers: Mapping[str, str] | None = None) -> Any:
        if self.server.is_closed:
            raise Failed("the connection has been closed", reconnect=True)
        try:
            return await self.server.request(subject, payload, self.timeout, headers=headers or None)
        except NoRespondersError:
            raise Failed("no responders") from None

    async def ask(self, verb: str, key: str, body: Any = None, consumer: str = "") -> Any:
        subject = f"$JS.API.{verb}.{PREFIX}{key}.{consumer}".removesuffix(".")
        return parsed(await self.exchange(subject, json.dumps(body).encode() if body else b""))

    async def find(self, verb: str, key: str, body: Any = None, consumer: str = "") -> Any:
        """Like `ask`, but return None if the stream, the consumer or the message does not exist."""
        try:
            return await self.ask(verb, key, body, consumer)
        except Rejected as rejection:
            if not str(rejection).endswith(("not found", "no message found")):
                raise
            return None

    @contextmanager
    def changing(self, key: str) -> Iterator[None]:
        try:
            yield
        finally:
            self.changes[key] += 1

    async def change(self, verb: str, key: str, body: Any = None, consumer: str = "") -> Any:
        with self.changing(key):
            return await self.ask(verb, key, body, consumer)

    @asynccontextmanager
    async def inbox(self) -> AsyncIterator[Any]:
        subscription = await self.server.subscribe(self.server.new_inbox())
        try:
            yield subscription
        finally:
            if not self.server.is_closed:
                await subscription.unsubscribe()

    async def store_in_turn(self, key: str, messages: Iterable[Message]) -> Any:
        """Publish each message after the response to the previous one. This has failed only if none was stored."""
        responses = []
        with self.changing(key), suppress(Failed):
            for subject, body, headers in messages:
                responses.append(await self.exchange(subject_of(key, subject), body, headers))
        return _stored(responses)

    async def store_at_once(self, key: str, messages: list[Message]) -> Any:
        with self.changing(key):
            async with self.inbox() as inbox:
                for subject, body, headers in messages:
                    await self.server.publish(subject_of(key, subject), body, inbox.subject, headers)
                return _stored([await inbox.next_msg(None) for _ in messages])

    async def local_replica(self, key: str) -> Any:
        """Ask the monitoring endpoint, because only a stream's leader answers the API."""
        report, now = self.report, asyncio.get_running_loop().time()
        if report and now - report.time_s < REPORT_S and report.changes[key] == self.changes[key]:
            return report.replicas.get(PREFIX + key)
        changes = self.changes.copy()
        response = await self.http.get(f"http://{self.node.address('monitor')}/jsz?consumers=true&config=true")
        accounts = response.raise_for_status().json().get("account_details", ())
        replicas = {stream["name"]: stream for account in accounts for stream in account.get("stream_detail", ())}
        self.report = Report(replicas, now, changes)
        return replicas.get(PREFIX + key)


def _stored(responses: list[Any]) -> Any:
    """Return the highest sequence that was acknowledged, or else raise the last rejection."""
    sequences, rejection = [], Failed("no responders")
    for response in responses:
        try:
            sequences.append(parsed(response).get("seq", 0))  # Only the last message of a batch has one.
        except Failed as error:
            rejection = error
    if not any(sequences):
        raise rejection
    return {"last_seq": max(sequences)}
