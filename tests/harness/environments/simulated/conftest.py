"""Provides the fixture that runs a function in a simulated cluster."""

from tests.harness.trial.conftest import simulate as simulate
