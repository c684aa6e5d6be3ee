"""sarama against three brokers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from client_brokers import Brokers
from client_claims import Claim, claims_for, hold
from go_clients import SARAMA
from json_client import JsonClient

REASON = SARAMA.unavailable()
pytestmark = [
    pytest.mark.slow,
    pytest.mark.external,
    pytest.mark.skipif(REASON is not None, reason=str(REASON)),
]


@pytest.fixture(scope="module")
def broker_options() -> dict[str, int]:
    """Keep the default election timeout, because the producer has failed during a slower failover."""
    return {}


@pytest.fixture(scope="module")
def client(brokers: Brokers, tmp_path_factory: pytest.TempPathFactory) -> Iterator[JsonClient]:
    started = SARAMA.started(brokers.bootstrap, tmp_path_factory.mktemp("sarama"))
    yield started
    started.close()


@pytest.mark.parametrize("one", claims_for(SARAMA.profile), ids=lambda one: one.name)
def test_sarama(one: Claim, client: JsonClient, brokers: Brokers) -> None:
    hold(one, client, brokers)
