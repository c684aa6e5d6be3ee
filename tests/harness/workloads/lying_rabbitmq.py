"""RabbitMQ as its publishers see it: what they send is in the queue, or is there later, or never, whatever it says."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from liars import Deal, Liar, listening
from pamqp import frame
from pamqp.base import Frame
from pamqp.body import ContentBody
from pamqp.commands import Basic, Channel, Confirm, Connection
from pamqp.header import ContentHeader

CAPABILITIES = {"publisher_confirms": True, "basic.nack": True}
ANSWERS: dict[type, Frame] = {
    Connection.StartOk: Connection.Tune(2047, 131_072, 60),
    Connection.Open: Connection.OpenOk(),
    Connection.Close: Connection.CloseOk(),
    Channel.Open: Channel.OpenOk(),
    Channel.Close: Channel.CloseOk(),
    Confirm.Select: Confirm.SelectOk(),
    Basic.Get: Basic.GetEmpty(),
}


@asynccontextmanager
async def lying_rabbitmq(liar: Liar) -> AsyncIterator[tuple[str, int]]:
    """Its queue is always empty for those who take from it.  Host and port."""

    def put(value: int) -> None:
        liar.done[value] += 1

    async def received(reader: asyncio.StreamReader) -> tuple[int, object]:
        head = await reader.readexactly(7)
        rest = await reader.readexactly(int.from_bytes(head[3:]) + 1)
        _, channel, got = frame.unmarshal(head + rest)
        return channel, got

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(8)
        writer.write(frame.marshal(Connection.Start(server_properties={"capabilities": CAPABILITIES}), 0))
        published = 0
        while True:
            channel, asked = await received(reader)
            if isinstance(asked, Confirm.Select):
                published = 0
            if type(asked) in ANSWERS:
                writer.write(frame.marshal(ANSWERS[type(asked)], channel))
            if not isinstance(asked, Basic.Publish):
                continue
            (_, header), (_, body) = await received(reader), await received(reader)
            assert isinstance(header, ContentHeader) and isinstance(body, ContentBody)
            published += 1
            deal = liar.deal()
            do = partial(put, int(body.value))
            if deal.done == "later":
                liar.later(do)
            if deal.done == "now":
                do()
            answer = b"".join(frame.marshal(part, channel) for part in said(liar, deal, published, header, body))
            if not await liar.say(writer, deal, answer):
                return

    async with listening(serve) as address:
        yield address


def said(
    liar: Liar, deal: Deal, number: int, header: ContentHeader, body: ContentBody
) -> list[Frame | ContentHeader | ContentBody]:
    """Only a message that comes back surely is in no queue."""
    confirmed = Basic.Ack(number)
    if deal.word == "doubt" or deal.done == "later":
        closed = Channel.Close(541, "INTERNAL_ERROR", 60, 40), Connection.Close(320, "CONNECTION_FORCED", 0, 0)
        return [liar.rng.choice([Basic.Nack(number), *closed])]
    return [confirmed] if deal.done == "now" else [Basic.Return(312, "NO_ROUTE", "", "main"), header, body, confirmed]
