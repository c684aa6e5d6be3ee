"""Join a cluster by sending join requests until this node appears in the configuration.

The request is idempotent. A permanent rejection is fatal and explains the remedy. Until it is a member, the node serves
no requests and casts no votes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

from seatrial.server.config import ServerConfig
from seatrial.server.data_dir import Directory
from seatrial.server.errors import StartError
from seatrial.server.http.client import NoAnswer, ask_json
from seatrial.server.json_logging import Logger
from seatrial.server.raft.ids import NodeId

ASK_AGAIN_S: Final = 1.0
ANSWER_S: Final = 5.0
# The exit status for each permanent rejection (`process.EXIT_STATUS`). Other rejections are retried.
FATAL: Final[Mapping[str, int]] = {
    "CLUSTER_ID_MISMATCH": 11,
    "DIRECTORY_DIFFERS": 16,
    "NODE_REMOVED": 17,
    "INVALID_ASSIGNMENT": 17,
    "BAD_REQUEST": 17,
}


async def join(
    config: ServerConfig,
    directory: Directory,
    logger: Logger,
    *,
    is_member: Callable[[], bool],
    changed: Callable[[], asyncio.Future[None]],
    add_peer: Callable[[NodeId, str], None],
) -> None:
    """Request to join the cluster repeatedly, and return once this node is a member.

    Args:
        changed: Returns a future that resolves when this node's membership may have changed.
        add_peer: Called with the id and Raft address of each existing member.

    Raises:
        StartError: The node cannot join with its current identity or settings.
    """
    request = {
        "node_id": config.node_id,
        "cluster_id": config.cluster_id,
        "directory": directory.number,
        "raft_addr": str(config.advertise_raft or config.raft_addr),
        "kafka_addr": str(config.advertise_kafka),
        "http_addr": str(config.advertised_http),
        "rack": config.rack,
    }
    told = ""
    attempt = 0
    while not is_member():
        problem = "this node has not been added yet; run `seatrial members add`"
        if config.join:
            url = config.join[attempt % len(config.join)]
            problem = await _ask(url, request, config.http_token, add_peer)
            attempt += 1
        if problem and problem != told:
            told = problem
            logger.warning("not_joined_yet", reason=problem)
        await asyncio.wait([changed()], timeout=ASK_AGAIN_S)
    logger.info("joined")


async def _ask(url: str, request: Mapping[str, Any], token: str, add_peer: Callable[[NodeId, str], None]) -> str:
    """Send one join request to the member at `url`, and pass the members in the response to `add_peer`.

    Return "" on success, or an error message if the request should be retried. Raises StartError if the rejection is
    permanent.
    """
    try:
        status, answer = await ask_json("POST", f"{url}/api/v1/members", request, token=token, timeout_s=ANSWER_S)
    except NoAnswer as error:
        return str(error)
    if status >= 400:
        code, reason = str(answer.get("code")), str(answer.get("error"))
        if code in FATAL:
            raise StartError(FATAL[code], f"{url} rejected this node: {reason}")
        return f"{url} answered {status}: {reason}"
    for member in answer["members"]:
        if member["node_id"] != request["node_id"]:
            add_peer(NodeId(member["node_id"]), member["raft_addr"])
    return ""
