"""Names the functions that may have caused wrong data, from a replay that follows the node that went wrong.

Just before a wrong response, a suspect took branches that it seldom takes. Before a wrong status, which may come much
later than its cause, it ran although it seldom runs. That is only a lead: the cause may be earlier, or on another node.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final

from seatrial.checkers.problems import Harm
from seatrial.harness.environments.exact.coverage import Block
from seatrial.harness.environments.exact.execution import Settings
from seatrial.harness.environments.exact.launcher import Launcher
from seatrial.harness.environments.exact.trial.holds import Places, describe_blocks
from seatrial.harness.output.report.summary import Story

SUSPECTS_MAX: Final = 3
FOLLOWED_NS: Final = 3_000_000_000
BEFORE_RESPONSE_NS: Final = 3_000_000  # A sync may come between the code that decides and the response.

Visit = tuple[int, Block]


def find_suspects(story: Story, launcher: Launcher, arguments: Sequence[str], seed: int) -> tuple[str, ...]:
    """Replay the launcher's recording up to the harm, and return the suspects. Raises ValueError if it differs."""
    recorded = launcher.recorded
    if recorded is None or story.signature.harm is not Harm.DATA:
        return ()
    if story.node is None or story.onset_ns is None or story.harm_ns is None:
        return ()
    harm_ns = recorded.origin_ns + story.harm_ns
    from_ns = max(recorded.origin_ns, harm_ns - FOLLOWED_NS)
    settings = Settings(seed=seed, until_ns=harm_ns, follow_node=story.node, follow_from_ns=from_ns)
    execution = launcher.execute(arguments, settings, len)
    if reason := execution.failure or launcher.divergence(execution):
        raise ValueError(reason)
    visits = execution.visits
    if not visits:
        return ()
    places = describe_blocks({block for _, block in visits}, execution.coverage.programs, launcher.file)
    if story.op is None:
        return rank(visits, places, since_ns=recorded.origin_ns + story.onset_ns, by_branches=False)
    last_ns, _ = visits[-1]
    return rank(visits, places, since_ns=last_ns - BEFORE_RESPONSE_NS, by_branches=True)


def rank(visits: Sequence[Visit], places: Places, *, since_ns: int, by_branches: bool) -> tuple[str, ...]:
    """Return the functions whose blocks since a time are the most surprising, each with the line of its rarest.

    With `by_branches`, a block is compared with its own function's most frequent one, and otherwise with any.
    """
    own = [block for _, block in visits if not places[block].is_foreign]
    # Beside code that has debug information, the rest is probably a library that was linked statically.
    counts = Counter(block for block in own if places[block].has_line) or Counter(own)
    recent = {block for time_ns, block in visits if time_ns >= since_ns}
    most = max(counts.values(), default=0)
    by_function: dict[str, list[Block]] = defaultdict(list)
    for block, _ in counts.most_common():
        by_function[places[block].function].append(block)
    surprises: dict[str, float] = {}
    for blocks in by_function.values():
        usual = counts[blocks[0]] if by_branches else most
        if unusual := [block for block in blocks if block in recent and counts[block] < usual]:
            rarest = min(unusual, key=counts.__getitem__)
            surprises[places[rarest].text] = sum(math.log(usual / counts[block]) for block in unusual)
    return tuple(sorted(surprises, key=surprises.__getitem__, reverse=True)[:SUSPECTS_MAX])
