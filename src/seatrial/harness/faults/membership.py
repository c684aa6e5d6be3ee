"""Changes a cluster's members through its driver, and reports the leader's answer if a change keeps failing."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from functools import partial
from typing import Final

from seatrial.harness.cluster.cluster import Cluster
from seatrial.harness.cluster.complaints import commonest, error_in
from seatrial.harness.cluster.driver import NoAnswer
from seatrial.harness.cluster.errors import DeadlineExceeded, NodeExited
from seatrial.harness.cluster.log_tail import LogTail
from seatrial.harness.faults.base import LEADER_TIMEOUT_S, start_again
from seatrial.lifetimes.cancellation import cancel_and_wait
from seatrial.text.terminal import without_colors
from seatrial.text.wording import plural

REQUEST_S: Final = 10.0
# The timeout of a membership change. A system may reject one until it has been healthy for a while.
MEMBERSHIP_S: Final = 40.0
# A new member starts once it has been added, or else after this time. etcd refuses to add one for up to 5 s.
ADDED_FIRST_S: Final = 7.0
RETRY_S: Final = 0.2
NOT_A_MEMBER: Final = "not_a_member"  # In a fault's evidence, this is the node that could not be added again.
# Without --silent, curl writes a table of its progress before its error.
_CURL_PROGRESS: Final = re.compile(r"(?s)(?<=: ).*--:--:--.*?(?=curl: \(\d+\))")


class MembershipUnchanged(DeadlineExceeded):
    """No request to add or remove `node` was accepted in time. `outcome` is a clause on the last one."""

    def __init__(self, operation: str, node: int, timeout: float, outcome: str) -> None:
        super().__init__(f"successful {operation} of node {node}", timeout, {node: outcome})
        self.node = node
        self.args = (f"{operation} of node {node} kept failing for {timeout:g} s: {outcome}",)


async def add_member(cluster: Cluster, node: int, timeout: float = MEMBERSHIP_S) -> None:
    """Add a stopped node. Some systems must know it before it starts, and others add it only once it has caught up."""
    adding = asyncio.ensure_future(change_members(cluster, "add_member", node, timeout))
    try:
        await asyncio.wait([adding], timeout=ADDED_FIRST_S)
        cluster.on_older_build -= {node}  # Only the newer build's driver knows that the node must join.
        if not adding.done():
            with suppress(NodeExited):  # It may refuse to run until it is a member, and is then started again.
                await start_again(cluster, [node])
        await adding
    finally:
        await cancel_and_wait([adding])


async def change_members(cluster: Cluster, operation: str, node: int, timeout: float = MEMBERSHIP_S) -> None:
    """Send a membership change to the current leader until it is accepted. Raises MembershipUnchanged."""
    seconds = timeout + (cluster.driver.start_timeout or 0)  # The change may need a node that is still starting.
    logs = {member: LogTail(partial(cluster.log_files, member)) for member in cluster.nodes}
    leader, outcome = None, "no leader was found"
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            while True:
                asked = None
                with suppress(TimeoutError):
                    asked = await cluster.wait_for_leader(LEADER_TIMEOUT_S)
                if asked is not None:
                    if asked != leader:
                        leader, outcome = asked, f"the leader, node {asked}, did not answer"
                    try:
                        return await asyncio.wait_for(cluster.operate(operation, node, leader), REQUEST_S)
                    except (NoAnswer, TimeoutError) as error:
                        if answer := " ".join(_CURL_PROGRESS.sub("", str(error)).split()):
                            outcome = f'the leader, node {leader}, answered "{answer}"'
                await asyncio.sleep(RETRY_S)
    logged = _logged_error(logs[leader]) if leader in logs else ""
    raise MembershipUnchanged(operation, node, seconds, outcome + logged)


def _logged_error(log: LogTail) -> str:
    """Return a clause that quotes the log's most frequent error, or "". An answer is often only a status code."""
    errors = [error for line in log.read() if (error := error_in(without_colors(line)))]
    telling = [error for error in errors if not error.is_about_reachability]  # The node was down for a while.
    found = commonest(telling or errors)
    if found is None:
        return ""
    error, count = found
    return f", and logged {error.quoted()} {plural(count, 'time')}"
