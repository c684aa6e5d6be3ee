"""A trial of Redis also sends the commands that the server describes."""

import pytest

from seatrial.harness.operations.declaration import operations_of
from seatrial.harness.operations.sources import Sourced
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.named_operations import driver_of


@pytest.mark.parametrize(
    ("system", "options", "is_described"),
    [("redis", {}, True), ("redis", {"upgrade_from": "7.2.4"}, False), ("etcd", {}, False)],
)
def test_only_a_single_version_of_redis_gets_the_commands_that_it_describes(system, options, is_described):
    pytest.importorskip("redis")
    driver = driver_of(Trial(system=system, workloads=("operations",)), options)
    assert issubclass(driver.clients["operations"], Sourced) == is_described


def test_an_option_declares_a_habit_of_the_described_commands():
    pytest.importorskip("redis")
    driver = driver_of(Trial(system="redis", workloads=("operations",)), {"operations.object.ignore": "TTL"})
    (read,) = (one for one in operations_of(driver.clients["operations"]) if one.name == "object")
    assert list(read.ignore) == ["TTL"]
