"""franz-go against three brokers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from client_brokers import Brokers
from client_claims import Claim, claims_for, hold
from go_clients import FRANZ_GO
from json_client import JsonClient

REASON = FRANZ_GO.unavailable()
pytestmark = [
    pytest.mark.slow,
    pytest.mark.external,
    pytest.mark.skipif(REASON is not None, reason=str(REASON)),
]


@pytest.fixture(scope="module")
def client(brokers: Brokers, tmp_path_factory: pytest.TempPathFactory) -> Iterator[JsonClient]:
    started = FRANZ_GO.started(brokers.bootstrap, tmp_path_factory.mktemp("franz-go"))
    yield started
    started.close()


@pytest.mark.parametrize("one", claims_for(FRANZ_GO.profile), ids=lambda one: one.name)
def test_franz_go(one: Claim, client: JsonClient, brokers: Brokers) -> None:
    hold(one, client, brokers)
