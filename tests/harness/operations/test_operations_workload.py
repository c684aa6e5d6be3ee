"""A run expects declared habits only from a system whose description the user can edit."""

import pytest

from seatrial.api import Client, Driver, operation
from seatrial.assumptions import Edition
from seatrial.checkers.answers.criteria import Policy
from seatrial.harness.drivers.etcd import EtcdDriver
from seatrial.harness.operations.etcd.base_operations import BaseOperations
from seatrial.harness.operations.etcd.operations import EtcdOperations
from seatrial.harness.operations.operations_workload import criteria_of


class Own(Client):
    @operation(reads=True)
    def describe(self, key):
        return None


class OwnDriver(Driver):
    pass


@pytest.mark.parametrize(
    ("driver", "edition", "client", "policy"),
    [
        (OwnDriver, "0.9", Own, Policy.DECLARED_WITH_HEADERS),
        (OwnDriver, "0.8", Own, Policy.DECLARED),
        (OwnDriver, "0.7", Own, Policy.LEARNED),
        (EtcdDriver, "0.8", EtcdOperations, Policy.NAMED),
        (EtcdDriver, "0.8", BaseOperations, Policy.LEARNED),
        (EtcdDriver, "0.8", Own, Policy.LEARNED),
    ],
)
def test_the_policy_follows_the_edition_and_the_author_of_the_client(driver, edition, client, policy):
    assert criteria_of(object.__new__(driver), Edition(edition), client).policy is policy
