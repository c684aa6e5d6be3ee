"""Verdicts: the values that a message filter's rule returns to decide what happens to a message.

They are plain slotted objects because the simulator may need one for every message. PASS, DROP and HOLD have no
parameters and are singletons.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from seatrial.server.raft.messages import Message

PASSED: Final = 0
DROPPED: Final = 1
DELAYED: Final = 2
HELD: Final = 3
REPLACED: Final = 4
COPIED: Final = 5


class Verdict:
    """A rule's decision: PASS, DROP, HOLD, or the result of Delay, Replace or Copy.

    Attributes:
        kind: PASSED, DROPPED, HELD, DELAYED, REPLACED or COPIED.
        delay_us: The delay, for DELAYED.
        messages: The messages to deliver instead (REPLACED) or in addition (COPIED). Including a message that the rule
            was holding releases it.
        lost: Held messages to discard.
    """

    __slots__ = ("delay_us", "kind", "lost", "messages")

    def __init__(
        self, kind: int, delay_us: int = 0, messages: Sequence[Message] = (), lost: Sequence[Message] = ()
    ) -> None:
        self.kind = kind
        self.delay_us = delay_us
        self.messages = messages
        self.lost = lost


PASS: Final = Verdict(PASSED)
DROP: Final = Verdict(DROPPED)
HOLD: Final = Verdict(HELD)  # until a later verdict includes the message or the filter is released


def Delay(delay_us: int) -> Verdict:  # noqa: N802 - capitalized because it is used like a constructor
    """Deliver the message after `delay_us` microseconds."""
    return Verdict(DELAYED, delay_us)


def Replace(messages: Sequence[Message], lost: Sequence[Message] = ()) -> Verdict:  # noqa: N802
    """Return a verdict that delivers `messages`, in order, instead of the current message.

    The current message is delivered only if it is among them. `lost` lists previously held messages to discard.
    """
    return Verdict(REPLACED, 0, messages, lost)


def Copy(messages: Sequence[Message]) -> Verdict:  # noqa: N802
    """Deliver the message, followed by `messages`."""
    return Verdict(COPIED, 0, messages)
