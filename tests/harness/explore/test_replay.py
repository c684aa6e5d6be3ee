"""The verdict of a replay, and which code a stored directory may run."""

import json
import shutil

import pytest

from seatrial.cli.explore_command import replay_verdict
from seatrial.cli.parser import run_arguments
from seatrial.harness.explore import provenance
from seatrial.harness.explore.records import ExperimentResult, Injection, Point, RecoverySymptom
from seatrial.harness.explore.results import Recipe
from seatrial.harness.explore.subject import Subject
from seatrial.harness.trial.settings.model import BadTrial

LOSS = [RecoverySymptom("lost-write", ("k is missing",))]


@pytest.mark.parametrize(
    ("replays", "symptoms", "validity"),
    [(True, [], "VALID"), (False, [], "UNKNOWN"), (True, LOSS, "INVALID"), (False, LOSS, "INVALID")],
)
def test_a_replay_passes_only_if_it_once_reproduced_the_finding(replays, symptoms, validity):
    trail = (Injection("kill", Point("steady state", "write log", 1)),)
    recipe = Recipe(subject=Subject(), trail=trail, symptom="lost-write", description="", replays=replays)
    assert replay_verdict(recipe, ExperimentResult(symptoms=symptoms))["validity"] == validity


@pytest.fixture
def stored(tmp_path):
    """Store a finding's code as an exploration does, move it, and return the original subject and a loader."""
    (source := tmp_path / "source").mkdir()
    (source / "store.py").write_text("import engine\n")
    (source / "engine.py").write_text("")
    subject = Subject(system=f"{source}/store.py:Store")
    portable = provenance.copy_code(subject, tmp_path / "written")
    provenance.remember(b"recipe", tmp_path / "written", subject)
    assert portable.system == "code/store.py:Store"
    moved = (tmp_path / "written").rename(tmp_path / "moved")
    return subject, lambda recipe=b"recipe", allow=False: provenance.trusted(recipe, moved, portable, allow_code=allow)


def test_the_users_own_finding_runs_the_original_file_or_else_its_copy(stored, tmp_path):
    subject, load = stored
    assert load() == subject
    shutil.rmtree(tmp_path / "source")
    assert load().system == f"{tmp_path}/moved/code/store.py:Store"


@pytest.mark.parametrize("change", ["recipe", "imported file", "user"])
def test_any_other_finding_needs_permission(stored, tmp_path, monkeypatch, change):
    recipe, load = b"other" if change == "recipe" else b"recipe", stored[1]
    if change == "imported file":
        (tmp_path / "moved/code/engine.py").write_text("print('changed')")
    if change == "user":
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "other"))
    with pytest.raises(BadTrial, match="--allow-code"):
        load(recipe)
    assert load(recipe, allow=True).system == f"{tmp_path}/moved/code/store.py:Store"


@pytest.mark.parametrize("option", ["--replay", "--resume"])
def test_the_code_of_a_foreign_directory_is_not_imported(tmp_path, capsys, option):
    (tmp_path / "store.py").write_text(f"open({str(tmp_path / 'ran')!r}, 'w').close()")
    subject, trail = {"system": f"{tmp_path}/store.py:Store"}, [{"mode": "kill", "at": ["steady state", "write a", 1]}]
    (tmp_path / "replay.json").write_text(
        json.dumps({"target": subject, "trail": trail, "symptom": "", "description": ""})
    )
    (tmp_path / "progress.json").write_text(json.dumps({"subject": subject, "modes": ["kill"]}))
    assert run_arguments(["explore", option, str(tmp_path)]) == 64
    assert "--allow-code" in capsys.readouterr().err and not (tmp_path / "ran").exists()
