"""Consumers that are upgraded one after the other: both protocols in one group, over the wire, and back."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from fake_groups import reaching
from test_consumer_group_requests import JOINING, assigned, beat, describe
from test_group_requests import Client

from seatrial.server.kafka.protocol.apis import ApiKey
from seatrial.server.kafka.protocol.codec import message
from seatrial.server.kafka.protocol.errors import ErrorCode

E = ErrorCode


def run(scenario: Callable[[Client], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        await asyncio.wait_for(scenario(Client()), 20)

    asyncio.run(main())


class Classic:
    """A consumer of the classic protocol that gives up only what is taken from it; if it leads, it takes everything."""

    def __init__(self, client: Client, instance: str | None = None) -> None:
        self.client = client
        self.member_id = ""
        self.instance = instance
        self.generation = -1
        self.owned: set[int] = set()

    def _partitions(self, message_name: str) -> list[Any]:
        if not self.owned:
            return []
        return [message(message_name).structure("TopicPartition")(topic="t", partitions=sorted(self.owned))]

    async def join(self, protocol_type: str = "consumer") -> Any:
        codec = message("ConsumerProtocolSubscription")
        owned = self._partitions("ConsumerProtocolSubscription")
        said = codec.new(topics=["t"], user_data=None, owned_partitions=owned)
        offered = message("JoinGroupRequest").structure("JoinGroupRequestProtocol")
        protocols = [offered(name="cooperative-sticky", metadata=b"\0\1" + codec.encode(said, 1))]
        joined = await self.client.join(
            "g",
            9,
            self.member_id,
            protocols=protocols,
            protocol_type=protocol_type,
            group_instance_id=self.instance,
        )
        self.member_id, self.generation = joined.member_id, joined.generation_id
        return joined

    async def sync(self, *, leads: bool = False) -> int:
        """The error."""
        codec = message("ConsumerProtocolAssignment")
        assignments = []
        if leads:
            everything = codec.structure("TopicPartition")(topic="t", partitions=[0, 1, 2])
            mine = b"\0\1" + codec.encode(codec.new(assigned_partitions=[everything], user_data=None), 1)
            item = message("SyncGroupRequest").structure("SyncGroupRequestAssignment")
            assignments = [item(member_id=self.member_id, assignment=mine)]
        answer = await self.client.ask(
            ApiKey.SYNC_GROUP,
            5,
            group_id="g",
            generation_id=self.generation,
            member_id=self.member_id,
            group_instance_id=self.instance,
            protocol_type="consumer",
            protocol_name="cooperative-sticky",
            assignments=assignments,
        )
        if not answer.error_code:
            found, _ = codec.decode(answer.assignment, 2, 1)
            self.owned = {number for one in found.assigned_partitions for number in one.partitions}
        return int(answer.error_code)

    async def beat(self) -> int:
        answer = await self.client.ask(
            ApiKey.HEARTBEAT,
            4,
            group_id="g",
            generation_id=self.generation,
            member_id=self.member_id,
            group_instance_id=self.instance,
        )
        return int(answer.error_code)

    async def leave(self) -> int:
        identity = message("LeaveGroupRequest").structure("MemberIdentity")(member_id=self.member_id)
        answer = await self.client.ask(ApiKey.LEAVE_GROUP, 5, group_id="g", members=[identity])
        return int(answer.members[0].error_code)

    async def settle(self) -> None:
        """It joins again as long as there is news for it."""
        for _ in range(5):
            if await self.beat() == 0:
                return
            await self.join()
            assert await self.sync() == 0
        raise AssertionError("there is always news")


async def of_both(client: Client) -> tuple[Classic, int]:
    """A classic consumer with everything, and the epoch of a new one that has just joined."""
    old = Classic(client)
    await old.join()
    assert await old.sync(leads=True) == 0 and old.owned == {0, 1, 2}
    new = await beat(client, **JOINING)
    assert (new.error_code, new.member_epoch, assigned(new)) == (0, old.generation + 1, [])
    return old, new.member_epoch


def test_a_group_goes_over_with_its_first_new_member_and_comes_back_with_its_last() -> None:
    async def scenario(client: Client) -> None:
        topic_id = client.broker.metadata.topics["t"].topic_id
        with reaching("a group went over to the consumer protocol with its members"):
            old, epoch = await of_both(client)
        assert await client.commit(
            "g", {("t", 0): 3}, member_id=old.member_id, generation_id_or_member_epoch=old.generation
        ) == {("t", 0): 0}
        assert await old.beat() == E.REBALANCE_IN_PROGRESS
        joined = await old.join()
        assert (joined.error_code, joined.leader, joined.members) == (0, "", [])
        assert joined.generation_id == epoch - 1  # it has to give something up before it comes to the next one
        assert await old.sync() == 0 and len(old.owned) == 2
        assert await old.beat() == E.REBALANCE_IN_PROGRESS
        await old.settle()
        assert old.generation == epoch and len(old.owned) == 2
        (free,) = {0, 1, 2} - old.owned
        (kept, _) = old.owned
        late = {"member_id": old.member_id, "generation_id_or_member_epoch": epoch - 1}
        assert await client.commit("g", {("t", kept): 4}, 8, **late) == {("t", kept): 0}
        assert await client.commit("g", {("t", free): 4}, 8, **late) == {("t", free): E.ILLEGAL_GENERATION}
        told = await beat(client, member_id="one", member_epoch=epoch)
        assert assigned(told) == [(topic_id, [free])]
        group = await describe(client)
        assert sorted((one.member_id, one.member_type) for one in group.members) == sorted(
            [("one", 1), (old.member_id, 0)]
        )
        assert group.group_state == "Stable"
        with reaching("a group went back to the classic protocol with its members"):
            await beat(client, member_id="one", member_epoch=-1)
        assert await old.beat() == E.REBALANCE_IN_PROGRESS
        joined = await old.join()
        assert joined.leader == old.member_id and joined.generation_id > epoch
        assert await old.sync(leads=True) == 0 and old.owned == {0, 1, 2}
        assert (await client.fetch("g"))["t", 0] in {(3, "note"), (4, "note")}
        assert (await describe(client)).error_code == E.GROUP_ID_NOT_FOUND

    run(scenario)


def test_a_classic_consumer_joins_a_group_of_new_ones() -> None:
    async def scenario(client: Client) -> None:
        new = await beat(client, **JOINING)
        old = Classic(client)
        joined = await old.join()
        assert (joined.error_code, joined.generation_id, joined.protocol_name) == (0, 3, "cooperative-sticky")
        assert await old.sync() == 0 and old.owned == set()
        assert await old.beat() == 0  # the other one has not given anything up yet
        told = await beat(client, member_id="one", member_epoch=new.member_epoch)
        kept = [(topic.topic_id, list(topic.partitions)) for topic in told.assignment.topic_partitions]
        owned = message("ConsumerGroupHeartbeatRequest").structure("TopicPartitions")
        acknowledged = [owned(topic_id=topic_id, partitions=numbers) for topic_id, numbers in kept]
        await beat(client, member_id="one", member_epoch=told.member_epoch, topic_partitions=acknowledged)
        assert await old.beat() == E.REBALANCE_IN_PROGRESS
        await old.settle()
        assert old.owned | set(kept[0][1]) == {0, 1, 2} and old.owned
        assert await old.leave() == 0
        assert await old.beat() == E.UNKNOWN_MEMBER_ID

    run(scenario)


def test_another_coordinator_goes_on_with_both() -> None:
    async def scenario(client: Client) -> None:
        old, epoch = await of_both(client)
        client.groups.shard("g").elected()
        await old.settle()
        await beat(client, member_id="one", member_epoch=epoch)
        client.groups.shard("g").elected()
        assert await old.beat() == 0
        group = await describe(client)
        assert (group.group_state, len(group.members)) == ("Stable", 2)

    run(scenario)


def test_groups_that_are_no_consumers_stay_as_they_are() -> None:
    async def scenario(client: Client) -> None:
        worker = await client.join("connect", protocol_type="connect")
        assert (await beat(client, **JOINING, group_id="connect")).error_code == E.GROUP_ID_NOT_FOUND
        assert worker.error_code == 0
        await beat(client, **JOINING)
        assert (await Classic(client).join("connect")).error_code == E.INCONSISTENT_GROUP_PROTOCOL

    run(scenario)


def test_a_static_member_is_upgraded_in_its_place() -> None:
    async def scenario(client: Client) -> None:
        await beat(client, **{**JOINING, "member_id": "other", "subscribed_topic_names": []})
        old = Classic(client, "i1")
        await old.join()
        assert await old.sync() == 0 and old.owned == {0, 1, 2}
        new = await beat(client, **JOINING, instance_id="i1")
        assert (new.error_code, assigned(new)[0][1]) == (0, [0, 1, 2])  # type: ignore[index]
        assert await old.beat() == E.FENCED_INSTANCE_ID

    run(scenario)
