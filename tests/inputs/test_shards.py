"""The shards of one command share no work, and omit none."""

import pytest

from seatrial.inputs.shards import Shard, describe_missing


@pytest.mark.parametrize("text", ["", "2", "0/4", "5/4", "1/0", "-1/4", "a/b", "1/2/3", "1/99999", "١/٢"])
def test_a_bad_shard_is_rejected_with_an_example(text):
    with pytest.raises(ValueError, match="for example 2/4"):
        Shard.parse(text)


@pytest.mark.parametrize("count", [1, 3, 12])
def test_each_element_belongs_to_one_shard(count):
    shards = [Shard.parse(f"{number}/{count}") for number in range(1, count + 1)]
    assert sorted(element for shard in shards for element in shard.part_of(range(10))) == list(range(10))
    for shard in shards:
        assert shard.first_from(5) == min(position for position in shard.part_of(range(99)) if position >= 5)


@pytest.mark.parametrize(
    ("shards", "text"),
    [
        ("", ""),
        ("1/2 2/2 2/2", ""),
        ("1/4 3/4", "the merge lacks 2 shards (2/4, 4/4)"),
        ("1/1 1/2", "the merge lacks 1 shard (2/2)"),
    ],
)
def test_missing_shards_are_named(shards, text):
    assert describe_missing(map(Shard.parse, shards.split())) == text
