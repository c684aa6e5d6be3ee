"""`doctor` runs its items side by side, here on simulated workers."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace

import pytest
from rich.text import Text
from tests.harness.search.checklist.test_items import OF_KILLS, pool_of
from tests.harness.search.simulated import PlainSpace, loses_after_kill, sound

from seatrial.cli.doctor.checklist import run_checklist
from seatrial.harness.search.checklist.items import Checklist
from seatrial.harness.search.checklist.opening import planned_items
from seatrial.harness.search.draw.facts import Facts


def states_after(pool, root):
    space = PlainSpace(base=pool.base, driver=pool.driver, fixed=())
    items = run_checklist(Checklist(planned_items(space, 0)), Facts(), space, root, pool=pool)
    return {item.name: item.state for item in items}


@pytest.mark.parametrize("rule", [sound, loses_after_kill])
def test_overlapping_items_have_the_same_results_sooner(tmp_path, rule):
    narrow, wide = pool_of(rule, width=1), pool_of(rule, width=4)
    assert states_after(narrow, tmp_path / "a") == states_after(wide, tmp_path / "b")
    assert wide.now_s < narrow.now_s


def test_a_failure_beside_other_items_counts_only_if_it_recurs_alone(tmp_path):
    pool = pool_of(width=4)
    with_evidence = pool.spoils

    def fails_beside_others(job, run):
        if job.suspect or job.seed != 6_000_000:
            return with_evidence(job, run)
        (tmp_path / "seed-6000000").rmdir()  # The shared host moves the directory of a suspect run.
        return replace(run, is_suspect=True)

    pool.spoils = fails_beside_others
    states = states_after(pool, tmp_path)
    assert [job.seed for job in pool.started if job.suspect] == [6_000_000]
    assert {states[name] for name in OF_KILLS} == {"passed"}


@pytest.mark.slow
@pytest.mark.full
def test_an_interrupted_checklist_still_ends_with_the_result(tmp_path):
    terminal, its_end = os.openpty()  # Only a terminal shows which item is running.
    with subprocess.Popen(
        [sys.executable, "-m", "seatrial", "doctor", "--system", "builtin", "--nodes", "1"],
        env=os.environ | {"TMPDIR": str(tmp_path), "TERM": "xterm"},
        stdout=its_end,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.default_int_handler),  # not ignored, as by nohup
    ) as doctor:
        os.close(its_end)
        shown = b""
        while not (item := re.search(rb"for the item ([\w-]+)", shown)):
            shown += os.read(terminal, 4096)
        doctor.send_signal(signal.SIGINT)
        with suppress(OSError):  # The terminal has been closed.
            while more := os.read(terminal, 4096):
                shown += more
        os.close(terminal)
    ending = " ".join(Text.from_ansi(shown.decode().replace("\r\n", "\n")).plain.split())
    assert doctor.returncode == 2
    assert f"abandoned without a result: {item[1].decode()}" in ending and "seatrial search --system" in ending
    assert ending.endswith("READY builtin is ready for a trial")
