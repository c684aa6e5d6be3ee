"""The tests of this directory keep the syntax trees of the whole source, which are millions of objects."""

import gc

import pytest


@pytest.fixture(autouse=True, scope="module")
def _without_collections():
    """Keep the garbage collector from scanning those trees, which would take most of these tests' time."""
    gc.disable()
    yield
    gc.freeze()
    gc.enable()
