"""The time that a node gets to exit after SIGTERM, and the checks of a stop that takes longer.

Invariant: a stop that is merely slow fails only a system that promises prompt stops.
"""

from __future__ import annotations

from typing import Final

from seatrial.assumptions import Assumption, Check, how_to_set

PROMPT_S: Final = 30.0  # A plan that gives a node less time expects it to be killed.


def prompt_stops(*, is_promised: bool) -> Check:
    """Return the check that a stop takes at most `PROMPT_S`. `is_promised` is the system's `stops_promptly`."""
    assumption = Assumption(
        statement="a graceful stop is quick", otherwise="stops_promptly is false", declared=is_promised
    )
    summary = f"that a node exits within {PROMPT_S:g} s of SIGTERM"
    return Check(summary, assumption, switch=how_to_set("stops_promptly", "false"))
