"""The facts that a system's file and the user's options declare."""

import pytest

from seatrial.harness.trial.settings.facts import declared_facts
from seatrial.harness.trial.settings.model import Trial
from seatrial.harness.trial.settings.prepared import Prepared


@pytest.mark.parametrize(
    ("line", "fixed", "text"),
    [
        ("failover_time = 2.5", (), "failover time: 2.5 s (declared: failover_time is set)"),
        ("supports_deletion = false", (), "deletes keys: no (declared: supports_deletion is set)"),
        ("witnesses = [3]", (), "witnesses: 3 (declared"),
        ("", ("environment",), "suits the engine: no (declared: --env local was chosen)"),
    ],
)
def test_a_declaration_is_a_fact_with_its_source(line, fixed, text, tmp_path):
    def described(line, fixed):
        (file := tmp_path / f"{len(line)}.toml").write_text(
            f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{line}'
        )
        trial = Trial(system=str(file), workloads=("kv",))
        return "\n".join(fact.describe() for fact in declared_facts(trial, Prepared.of(trial).driver, fixed))

    assert text in described(line, fixed) and text not in described("", ())
