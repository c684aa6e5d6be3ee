"""A Dask worker keeps a process for each command, until that command ends."""

import os
import time
from functools import partial

import psutil
import pytest

from seatrial.harness.trial.runners.guests import dismiss_guests, guest_of
from seatrial.harness.trial.runners.workers import Call, Lost


def call_of(function):
    return Call(key=None, function=function, timeout_s=60, may_change_process=False)


def process_of(command):
    with guest_of(command) as guest:
        return guest.result_of(call_of(os.getpid))


@pytest.mark.slow
@pytest.mark.full
def test_a_process_serves_one_command_and_ends_with_it_even_during_a_trial():
    first, other, again = map(process_of, "aba")
    dismiss_guests("b")
    with guest_of("a") as guest:
        dismiss_guests("a")
        assert isinstance(guest.result_of(call_of(partial(time.sleep, 60))), Lost)
    assert first == again != other and not any(map(psutil.pid_exists, (first, other)))
