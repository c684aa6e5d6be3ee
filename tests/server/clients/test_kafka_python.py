"""kafka-python, as installed, against three brokers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest
from client_brokers import Brokers
from client_claims import Claim, claims_for, hold
from kafka_python_client import PROFILE, KafkaPythonClient

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def client(brokers: Brokers) -> Iterator[KafkaPythonClient]:
    with closing(KafkaPythonClient(brokers.bootstrap)) as client:
        yield client


@pytest.mark.full
@pytest.mark.parametrize("one", claims_for(PROFILE), ids=lambda one: one.name)
def test_kafka_python(one: Claim, client: KafkaPythonClient, brokers: Brokers) -> None:
    hold(one, client, brokers)
