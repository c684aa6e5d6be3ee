"""The error of an operation that was repeated in vain."""

import asyncio

import pytest

from seatrial.harness.scripted.errors import Unavailable
from seatrial.harness.scripted.waiting import PAUSE_S
from seatrial.scenario.retries import AttemptFailed, until_done


def test_an_attempt_that_had_no_time_does_not_hide_the_real_error():
    async def attempt(number, seconds):
        raise AttemptFailed("timed out" if number and seconds < PAUSE_S else "HTTP 500", definite=True)

    with pytest.raises(Unavailable, match="read: HTTP 500"):
        asyncio.run(until_done("read", attempt, timeout=0.1, attempt_s=1))
