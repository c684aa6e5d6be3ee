from itertools import islice

from seatrial.env import Rng
from seatrial.harness.operations.resp.commands import Argument, Description
from seatrial.harness.operations.resp.grammar import Grammar

KEY, FIELD = Argument("key", "key"), Argument("field", "string")
OPTIONAL_TIME = Argument("seconds", "integer", b"EX", frozenset({"optional"}))


def command(name, *grammar, group="hash"):
    return Description(name, frozenset({"write"}), (1, 1, 1), group, (KEY, *grammar))


def objects(*commands):
    """Return the first changes of some objects, all of which are accepted."""
    grammar, found = Grammar(commands), []
    for seed in range(200):
        length, calls = grammar.supply(Rng(seed))
        found.append([])
        for call in islice(calls, length):
            grammar.learn(call, is_accepted=True)
            found[-1].append(call)
    return found


def test_the_changes_of_an_object_meet_in_one_field():
    pairs = [(one[0], one[1]) for one in objects(command("PUT", FIELD), command("DROP", FIELD))]
    assert sum(first.arguments.split()[1:] == second.arguments.split()[1:] for first, second in pairs) > 130


def test_many_objects_are_changed_after_they_got_a_short_deadline():
    drawn = objects(command("PUT", FIELD, OPTIONAL_TIME), command("KEEP", FIELD))
    assert sum(one[2].arguments.endswith(" EX 1") and len(one) > 3 for one in drawn) > 70


def test_no_object_gets_only_commands_that_cannot_create_it():
    drawn = objects(command("PUT", FIELD), command("RENAME", group="generic"))
    assert {one[0].operation for one in drawn} == {"PUT"}
    assert any(call.operation == "RENAME" for one in drawn for call in one)
