"""Code that finds source files by path or by module prefix must cover the whole tree.

A mistake in any of these places raises no error; a check just stops applying.
"""

import pytest

from seatrial.simtest.search.coverage import marks_in_code


@pytest.mark.slow
def test_coverage_finds_the_marks_of_each_level():
    def packages(level):
        return {place.split("/")[1] for place in marks_in_code(level).values()}

    assert packages("core") == {"raft"}
    assert packages("full") >= {"raft", "storage", "transport", "state", "kafka", "replication", "partitions"}


def test_the_late_import_guard_applies_to_every_package_that_runs_cases():
    from seatrial.harness.environments.simulated.preload import warm
    from seatrial.harness.trial.runners import simulated
    from seatrial.sim.zygote_server import GUARDED_PACKAGES
    from seatrial.simtest.full import run_case
    from seatrial.simtest.search.campaign import run_quietly

    assert simulated.__name__.startswith(GUARDED_PACKAGES)
    for function in (warm, run_case, run_quietly):
        assert function.__module__.startswith(GUARDED_PACKAGES)


def test_the_grpc_service_keeps_its_name_on_the_wire():
    generated = pytest.importorskip("seatrial.server.transport.raft_pb2")
    assert generated.DESCRIPTOR.package == "seatrial.raft.v1"
