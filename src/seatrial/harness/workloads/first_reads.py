"""Finds out why a running cluster has answered none of a workload's first reads.

A Raft leader that appends no entry when it is elected cannot confirm its commit index, so it serves no read until a
client has written something. Such a store can be tested, once it has been sent a write.
"""

from __future__ import annotations

from collections.abc import Sequence

from seatrial.checkers.problems import READ_NEEDS_WRITE, Problem, Signature
from seatrial.harness.workloads.base import Client, Completion, Request, SetupFailed
from seatrial.history import OpType
from seatrial.text.wording import node_names


async def read_after_a_write(
    client: Client, key: str, nodes: Sequence[int | None], failure: SetupFailed, timeout: float
) -> Problem:
    """Write `key` through each node until one accepts it, and read it there. Return a warning if that read succeeds.

    `failure` is the error with which the reads have ended after `timeout` seconds. It is raised again if no node
    answers at all. Otherwise the new SetupFailed quotes the nodes' answers.
    """
    nodes_by_answer: dict[str, list[int | None]] = {}
    has_answer = False
    try:
        for node in nodes:
            read = Request("read", key, node=node)
            before = await client.perform(read)
            if before.type is OpType.OK:  # The node has become ready too late, and needs no write.
                raise failure
            write = await client.perform(Request("write", key, 0, node))
            if write.type is OpType.OK:
                warning = _warning(read, before, await client.perform(read), timeout)
                await _require_absent_key(client, Request("read", f"{key}-absent", node=node), failure)
                return warning
            has_answer |= before.is_refusal
            nodes_by_answer.setdefault(_describe_failures(key, before, write), []).append(node)
    finally:
        await client.close()
    if not has_answer:
        raise failure
    answered = "; ".join(f"{_named(some)} failed {answers}" for answers, some in nodes_by_answer.items())
    raise SetupFailed(f"the cluster served no request within {timeout:g} s: {answered}") from failure


async def _require_absent_key(client: Client, read: Request, failure: SetupFailed) -> None:
    """Raise SetupFailed if reads fail only because their keys are absent. That is a mistake in the client."""
    if (await client.perform(read)).type is not OpType.OK:
        raise SetupFailed(
            f"{failure}; {_named([read.node])} serves the read of a key that was written, so the client may take an "
            "absent key for an error"
        ) from failure


def _describe_failures(key: str, read: Completion, write: Completion) -> str:
    if write.error == read.error:
        return f"`read {key}` and a write with {read.error!s:.160}"
    return f"`read {key}` with {read.error!s:.160}, and a write with {write.error!s:.160}"


def _warning(read: Request, before: Completion, after: Completion, timeout: float) -> Problem:
    """Describe the reads before and after a node has accepted a write. Raises SetupFailed if both have failed."""
    node = _named([read.node])
    if after.type is not OpType.OK:
        raise SetupFailed(
            f"no read was served within {timeout:g} s: {node} accepted a write of {read.key}, but failed "
            f"`read {read.key}` with {after.error!s:.160}"
        )
    message = (
        f"no read was served until the first write: after {timeout:g} s, {node} still failed `read {read.key}` with "
        f"{before.error!s:.160}, and served it once it had accepted a write"
    )
    return Problem(signature=Signature(READ_NEEDS_WRITE), message=message, node=read.node)


def _named(nodes: Sequence[int | None]) -> str:
    known = [node for node in nodes if node is not None]
    return node_names(known) if known else "the system"
