"""The layout of TOML files changes no value."""

import tomllib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from seatrial.text.toml_layout import toml_text

KEYS = st.text(max_size=3) | st.just("a.b = 0\n")
SCALARS = st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text() | st.just("long " * 30)
VALUES = st.recursive(SCALARS, lambda inner: st.lists(inner) | st.dictionaries(KEYS, inner), max_leaves=8)


@settings(derandomize=True, max_examples=60, deadline=None)
@given(st.dictionaries(KEYS, VALUES, max_size=3))
@pytest.mark.full
def test_any_table_is_read_back_unchanged_at_any_depth(table):
    document = {**table, "plan": [table, {"steps": [table, table]}], "last": 1}
    assert tomllib.loads(toml_text(document)) == document


def test_each_step_of_a_script_has_one_line():
    steps = [{"kind": "kill", "wait_ms": (1, 2)}, {"kind": "isolate", "settings": {"mode": "reset"}}]
    assert toml_text({"plan": [{"script": steps}], "workloads": ["kv", "set"]}).splitlines() == [
        'workloads = ["kv", "set"]',
        "",
        "[[plan]]",
        "script = [",
        '  { kind = "kill", wait_ms = [1, 2] },',
        '  { kind = "isolate", settings = { mode = "reset" } },',
        "]",
    ]
