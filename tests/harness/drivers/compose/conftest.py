"""Compose projects run on the images that the tests of containers build."""

from tests.harness.environments.containers.conftest import build as build
from tests.harness.environments.containers.conftest import registry as registry
