"""Report the coverage marks (named rare code paths) that a search never reached, and so did not test.

Marks are found by scanning the source code of the packages that a simulation level runs.

Each mark has one owner, which is the simulation level or test that is expected to reach it. The marks in the Raft core
belong to the core level, which runs ten times as many seeds. The other marks belong to the full level, unless a
specific test triggers them.
"""

from __future__ import annotations

import ast
import functools
from collections.abc import Container, Iterator, Mapping
from pathlib import Path
from typing import Final

import seatrial
from seatrial.sim.case import Level

# The packages that each level runs. The core level has its own state machine and storage.
PACKAGES: Final[Mapping[Level, tuple[str, ...]]] = {
    "core": ("server/raft",),
    "full": ("server",),
}

_MEMBERS: Final = "tests/server/state/test_members.py::test_"
_RARE: Final = "tests/server/node/test_rare_events.py::test_"
_HTTP: Final = "tests/server/node/test_http_connections.py::test_"
_BURDENS: Final = "tests/server/transport/test_contract_burdens.py::test_"
_NO_SIZE: Final = "simulated disks have no size: they are either full or not"
_MANY: Final = "it requires more than CAMPAIGNS_MAX groups on a node, and a case has about a dozen"
_NEW_ID: Final = "a wiped node comes back under a new id in simulation"
_CLASSIC: Final = "tests/server/kafka/test_classic_group.py::test_"
_CONSUMERS: Final = "tests/server/kafka/test_consumer_group.py::test_"
_MIXED: Final = "tests/server/kafka/test_mixed_group.py::test_"
_OVER_AND_BACK: Final = "a_group_goes_over_with_its_first_new_member_and_comes_back_with_its_last"
_COORDINATOR: Final = "tests/server/node/test_group_coordinator.py::test_"
_GROUPS: Final = "no generated client joins a consumer group; those cases exist only in the mutant families"
_TRANSACTION: Final = "tests/server/node/test_transaction_coordinator.py::test_"
_TRANSACTIONS: Final = "few generated cases have transactions, and those are short"
_COMPACTING: Final = "tests/server/node/test_compacting.py::test_"
_REPEATED: Final = "no case repeats a request right after a change"
# Marks that a search rarely or never reaches, with the reason and the test that must reach each one.
OWNED_BY_TESTS: Final[Mapping[str, tuple[str, str]]] = {
    "the scrubber found a damaged entry": (
        "the scrubber is slow, and a case lasts only seconds",
        "tests/server/storage/test_scrubber.py::test_an_entry_that_has_rotted_is_told_once_and_read_from_then_on",
    ),
    "an idempotent producer began in the middle": (
        "a producer must abandon its very first batch; this never occurred in 985 full cases",
        "tests/server/state/test_producer_starts.py::test_a_producer_that_begins_in_the_middle_goes_on_from_there",
    ),
    "a batch was refused because one before it was appended in another term and has no answer": (
        "a leader must be elected again while a batch is in flight; this never occurred in 1,000 full cases",
        "tests/server/kafka/test_send_order.py::test_a_batch_that_is_lost_with_its_term_is_not_overtaken_in_the_next",
    ),
    "an order to campaign was ignored": (
        "leaders send TimeoutNow only to voters that follow them; this never occurred in 5,000 core cases",
        "tests/server/raft/test_transfer.py::test_a_timeout_now_is_ignored_where_it_makes_no_sense",
    ),
    "a removed leader stepped down without a transferee": (
        "a quorum must learn of the removal and then stay silent for an election timeout",
        "tests/server/raft/test_reconfiguring.py::test_a_removed_leader_without_an_heir_steps_down_after_an_election_timeout",
    ),
    "no snapshot that helps a follower was there yet": (
        "no driver drops entries before the snapshot that covers them is durable",
        "tests/server/raft/test_snapshots.py::test_a_leader_without_a_usable_snapshot_waits_for_one",
    ),
    "an append was withdrawn before its leader's log had room": (
        "a request's timeout is longer than a leader can keep its leadership without a quorum",
        "tests/server/node/test_append_queue.py::test_an_append_that_may_not_wait_is_rejected_and_a_waiting_one_can_be_withdrawn",
    ),
    "a client was waited for long enough": (
        "simulated clients are unmodified, and none idles for ten minutes or sends half a request",
        "tests/server/node/test_patience.py::test_a_half_frame_costs_its_own_connection_after_its_time",
    ),
    "an HTTP client was waited for long enough": (
        "simulated HTTP clients are well-behaved",
        f"{_HTTP}a_half_request_costs_its_own_connection_after_its_time",
    ),
    "an HTTP client sent a head without end": (
        "simulated HTTP clients are well-behaved",
        f"{_HTTP}a_head_without_end_is_refused_and_a_large_one_is_not",
    ),
    "a peer was waited for long enough": (
        "a simulated node sends complete frames, and links either deliver them or break",
        f"{_BURDENS}a_frame_is_not_held_to_the_time_of_the_one_before",
    ),
    "there were too many connections from peers": (
        "only nodes connect to the Raft port in a case",
        f"{_BURDENS}strangers_have_room_for_each_other_alone_and_never_push_a_peer_out",
    ),
    "a peer took none of the answers to it": (
        "simulated nodes read all their input unless they are paused, and then they send no requests",
        f"{_BURDENS}a_peer_that_reads_no_responses_is_disconnected",
    ),
    "records were refused because the disk was nearly full": (
        _NO_SIZE,
        "tests/server/node/test_disk_room.py::test_they_are_taken_again_as_soon_as_there_is_room",
    ),
    "records of a leader were not taken because the disk was nearly full": (
        _NO_SIZE,
        "tests/server/node/test_disk_room.py::"
        "test_replication_continues_until_half_of_the_reserve_is_left_and_each_change_is_logged_once",
    ),
    "records were refused because a majority's disks were nearly full": (
        _NO_SIZE,
        "tests/server/node/test_room.py::test_a_leader_takes_records_as_long_as_a_majority_has_room_for_them",
    ),
    "a leader handed over because its disk was nearly full": (
        _NO_SIZE,
        "tests/server/node/test_room.py::test_a_leader_without_room_hands_over_to_a_voter_that_has_some_and_has_all",
    ),
    "a follower did not take the records of an append, for want of room": (
        _NO_SIZE,
        "tests/server/node/test_room.py::test_a_follower_takes_records_of_its_leader_until_half_of_the_reserve_is_left",
    ),
    "an election was postponed because too many were under way": (
        _MANY,
        f"{_RARE}no_more_groups_stand_for_election_at_once_than_a_node_can_bear",
    ),
    "a quiet group's follower was told of a commit that it had missed": (
        "seen in one of 900 full cases: the last heartbeat before quiescence must be lost",
        f"{_RARE}a_quiet_follower_is_told_of_a_commit_that_it_missed_by_its_own_leader_alone",
    ),
    "a node came back with another data directory and was refused": (
        _NEW_ID,
        f"{_MEMBERS}a_node_that_comes_back_with_an_empty_directory_is_refused_with_what_to_do",
    ),
    "a node was told that it had lost its data directory": (
        _NEW_ID,
        f"{_RARE}a_node_whose_directory_is_another_ends_and_is_told_what_to_do",
    ),
    "a replica was refused on a node that had held it, while old replicas lingered": (
        _REPEATED,
        f"{_MEMBERS}a_node_that_left_comes_back_only_when_all_old_replicas_are_gone",
    ),
    "a partition's leader reported a target that had been changed meanwhile": (
        _REPEATED,
        f"{_MEMBERS}a_late_report_of_an_earlier_target_settles_nothing",
    ),
    "a replica was reported gone for a target that had been changed meanwhile": (
        _REPEATED,
        f"{_MEMBERS}a_replica_reported_gone_before_the_target_changed_does_not_count",
    ),
    "a replica was wanted while its old files were still being deleted": (
        _REPEATED,
        f"{_RARE}a_replica_that_is_wanted_while_its_files_are_deleted_is_opened_afterwards",
    ),
    "a founder that had never come up was removed": (
        "all nodes start at the beginning of a case",
        f"{_MEMBERS}a_founder_that_never_registered_leaves_by_what_is_known_of_it_and_one_that_did_by_what_it_said",
    ),
    "a session was so old that its answer was forgotten": (
        "simulated clients send one request at a time, so no session falls that far behind",
        f"{_RARE}a_write_of_a_session_that_is_too_old_is_not_told_as_failed",
    ),
    "a snapshot was installed over an open proposal": (
        "an isolated leader abandons its proposals before it falls that far behind",
        f"{_RARE}a_snapshot_over_an_open_proposal_hides_its_fate_and_leaves_later_ones_open",
    ),
    "a group was closed with a proposal open": (
        "replicas are deleted only after they stop leading, and a simulated process exits without closing them",
        f"{_RARE}a_proposal_that_is_open_when_its_group_is_closed_has_an_unknown_fate",
    ),
    "a read index was never answered, and was given up": (
        "a leader that does not respond to ReadIndex is replaced within two seconds",
        f"{_RARE}a_read_index_that_nobody_answers_is_given_up_when_the_next_is_asked_for",
    ),
    "a coordinator went on with a rebalance that another one had begun": (
        _GROUPS,
        f"{_CLASSIC}a_rebalance_that_was_half_done_goes_on_at_another_coordinator",
    ),
    "a member's session ended without a heartbeat": (
        _GROUPS,
        f"{_CLASSIC}a_session_lasts_as_long_as_heartbeats_come",
    ),
    "members that never asked for their assignment were removed from the group": (
        _GROUPS,
        f"{_CLASSIC}members_that_never_ask_for_their_assignment_are_removed",
    ),
    "a rebalance went on without a member that did not join in time": (
        _GROUPS,
        f"{_CLASSIC}members_that_do_not_join_in_time_are_left_out",
    ),
    "a static member came back and the group went on without a rebalance": (
        _GROUPS,
        f"{_CLASSIC}a_static_member_that_comes_back_takes_its_place_without_a_rebalance",
    ),
    "a coordinator went on waiting for partitions that a member had to give up": (
        _GROUPS,
        f"{_CONSUMERS}another_coordinator_goes_on_waiting_for_partitions_that_are_to_be_given_up",
    ),
    "a consumer's session ended without a heartbeat": (
        _GROUPS,
        f"{_CONSUMERS}a_session_ends_without_heartbeats",
    ),
    "a consumer that did not give up its partitions in time was removed from the group": (
        _GROUPS,
        f"{_CONSUMERS}a_member_that_does_not_revoke_its_partitions_in_time_is_removed",
    ),
    "a coordinator waited until it knew the topics that its predecessor knew": (
        _GROUPS,
        f"{_CONSUMERS}a_coordinator_that_does_not_know_the_topics_yet_takes_nothing_away",
    ),
    "a static member came back under another id and took its own place": (
        _GROUPS,
        f"{_CONSUMERS}a_static_member_that_is_away_finds_its_partitions_again",
    ),
    "a group went over to the consumer protocol with its members": (_GROUPS, f"{_MIXED}{_OVER_AND_BACK}"),
    "a group went back to the classic protocol with its members": (_GROUPS, f"{_MIXED}{_OVER_AND_BACK}"),
    "a coordinator lost its lead while somebody waited for it": (
        _GROUPS,
        f"{_COORDINATOR}waiters_are_notified_when_leadership_is_lost_and_the_next_coordinator_continues",
    ),
    "a group's record had to wait until Raft could take it": (
        _GROUPS,
        f"{_COORDINATOR}records_that_raft_is_too_full_for_keep_their_order",
    ),
    "offsets that nobody needs any more were forgotten": (
        _GROUPS,
        f"{_COORDINATOR}a_group_goes_with_its_last_offset_but_not_under_a_member_that_just_joins",
    ),
    "a coordinator ended with its lead": (
        _GROUPS,
        f"{_COORDINATOR}a_coordinator_begins_when_its_lead_is_established_and_ends_with_its_term",
    ),
    "a transaction was aborted because its time was up": (
        _TRANSACTIONS,
        f"{_TRANSACTION}a_transaction_whose_time_is_up_is_aborted_and_its_producer_fenced",
    ),
    "a compaction broke off, and left everything as it was": (
        "few generated cases have a compacted topic, and a compaction takes milliseconds",
        f"{_COMPACTING}nothing_is_compacted_while_the_disk_is_nearly_full",
    ),
    "a compaction ended early, because it had met as many keys as it may note": (
        "it requires half a million keys",
        f"{_COMPACTING}a_run_that_meets_too_many_keys_leaves_the_rest_to_the_next",
    ),
    "a coordinator of transactions lost its lead while somebody waited for it": (
        _TRANSACTIONS,
        f"{_TRANSACTION}a_new_coordinator_gives_an_open_transaction_its_time",
    ),
    "a transaction's end was told again to a partition that knew": (
        _TRANSACTIONS,
        "tests/server/node/test_transactional_appends.py::test_an_end_that_is_told_again_changes_nothing",
    ),
    "a leader that nobody vouched for answered no fetch": (
        "no generated client requests linearizable fetches, and a node that has lost its majority gets few requests",
        "tests/server/kafka/test_fresh_fetches.py::test_a_leader_that_nobody_vouches_for_does_not_say_that_there_is_no_more",
    ),
    "a leader handed over to the preferred replica because a client had asked for it": (
        "no generated client requests elections",
        "tests/server/node/test_members.py::test_a_leader_hands_over_to_the_preferred_replica_when_a_client_asks_for_it",
    ),
    "a read index was answered after it had been given up": (
        "a leader that does not respond to ReadIndex is replaced within two seconds",
        f"{_RARE}an_answer_to_a_read_that_was_given_up_ends_no_other_read",
    ),
}


@functools.cache
def marks_in_code(level: Level) -> Mapping[str, str]:
    """Return the coverage marks in the code that this simulation level runs, in source order.

    The result maps each mark's name to its location, such as "raft/log.py:238".
    """
    root = Path(seatrial.__file__).parent
    return {
        name: f"{path.relative_to(root)}:{line}"
        for package in PACKAGES[level]
        for path in sorted((root / package).rglob("*.py"))
        for name, line in _marks_of(path)
    }


def _marks_of(path: Path) -> Iterator[tuple[str, int]]:
    text = path.read_text()
    if "seatrial.marks" not in text:
        return
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "reached":
            argument = node.args[0]
            if not (isinstance(argument, ast.Constant) and isinstance(argument.value, str)):
                raise ValueError(
                    f"{path}:{node.lineno}: a coverage mark's name must be a string literal, so that it can be listed"
                )
            yield argument.value, node.lineno


def owner(name: str) -> str:
    """Return the simulation level ("core" or "full") or the id of the test that must reach this coverage mark."""
    if name in OWNED_BY_TESTS:
        return OWNED_BY_TESTS[name][1]
    return "core" if name in marks_in_code("core") else "full"


def never_reached(level: Level, reached: Container[str]) -> list[str]:
    """Return the coverage marks that this simulation level is expected to reach but that are not in `reached`.

    Each item is the mark's name followed by its source location.
    """
    return [
        f"{name}  ({where})"
        for name, where in marks_in_code(level).items()
        if name not in reached and owner(name) == level
    ]
