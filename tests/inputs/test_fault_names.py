"""`run`, `sim` and case files accept both spellings of a fault's name."""

import pytest

from seatrial.harness.faults.plan import PlannedFault, build_fault, parse_kinds
from seatrial.inputs.fault_names import CASE_FILE_NAMES
from seatrial.sim.case import Case, FaultSpec
from seatrial.sim.faults import KINDS

BOTH = pytest.mark.parametrize(("name", "old"), CASE_FILE_NAMES.items())


@BOTH
def test_a_trial_accepts_the_case_file_spelling(name, old):
    assert parse_kinds(f"{old}:leader") == parse_kinds(f"{name}:leader")
    assert PlannedFault(at_us=0, duration_us=1, kind=old, target=(1,)).kind == name
    assert build_fault(old, {}).name == name


@BOTH
def test_a_case_accepts_the_name_and_stores_the_spelling_of_format_1(name, old):
    assert old in KINDS
    stored = Case(level="core", seed=1, duration_us=1, faults=(FaultSpec(at_us=0, kind=name),)).to_toml()
    assert f'kind = "{old}"' in stored
    assert Case.from_toml(stored.replace(f'"{old}"', f'"{name}"')) == Case.from_toml(stored)
