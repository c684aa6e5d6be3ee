"""The later phases on a real program. Each run counts as one second, so that the host's speed does not matter."""

import pytest
from tests.stress.test_session import DEADLINE

from seatrial.cli.stress_command import store_for
from seatrial.stress.session import Session
from seatrial.stress.settings import Settings
from seatrial.stress.suites.model import Case, Invocation, Program, Suite
from seatrial.text.display import Display

# Natively, the test waits for its worker, so that no native run can show the failure.
ONLY_UNDER_ENGINE = DEADLINE.replace(
    "usleep(5000);", 'access("/sys/kernel", F_OK) ? usleep(5000) : pthread_join(thread, 0);'
)


class CountingSession(Session):
    @property
    def _spent_s(self):
        return sum(track.schedules for track in self._tracks)


@pytest.mark.full
def test_the_default_stores_a_failure_that_needs_a_delay_and_stays_valid(project, tmp_path):
    project.compile(ONLY_UNDER_ENGINE)
    command = Invocation(arguments=("./test",), directory=str(project.root), environment={})
    suite, settings = (
        Suite(programs=[Program([Case(name="test", invocation=command)])]),
        Settings(seed=1, jobs=1, time_limit_s=90),
    )
    store = store_for(command, settings, tmp_path)
    (project.root / "found").mkdir()
    result = store.publish(
        CountingSession(suite, settings, store, Display(None)).run(["./test"]), project.root / "found"
    )
    (failure,) = result.conditional
    assert (result.validity, result.findings, result.omitted_phases) == ("VALID", (), ())
    assert 4 <= sum(hold.delay_ms for hold in failure.holds) <= 7
    assert project.result("run", "found")["is_exact"]
