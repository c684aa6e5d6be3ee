"""A stored trial finds the user's files in another checkout."""

import shutil

import pytest

from seatrial.harness.trial.settings.model import BadTrial, Trial


@pytest.fixture
def ci(tmp_path, monkeypatch):
    """A checkout with the run runs/found, and a copy of it named laptop."""
    ci = tmp_path / "ci"
    for name in (".git", "test", "runs/found"):
        (ci / name).mkdir(parents=True)
    for name in ("test/store.toml", "server"):
        (ci / name).touch()
    monkeypatch.chdir(ci / "test")
    Trial(system="store.toml", options={"binary": str(ci / "server"), "other": "/usr"}).keep(ci / "runs/found")
    shutil.copytree(ci, tmp_path / "laptop")
    monkeypatch.chdir(tmp_path)
    return ci


def assert_uses(run, checkout):
    trial = Trial.load(run / "trial.toml")
    assert trial.system == str(checkout / "test/store.toml")
    assert trial.options == {"binary": str(checkout / "server"), "other": "/usr"}


def test_a_run_in_a_copied_checkout_uses_that_copy(ci, tmp_path):
    assert_uses(tmp_path / "laptop/runs/found", tmp_path / "laptop")


def test_a_run_that_moved_alone_uses_the_original_checkout_or_else_the_current_one(ci, tmp_path, monkeypatch):
    run = (ci / "runs/found").rename(tmp_path / "download")
    monkeypatch.chdir(tmp_path / "laptop/test")
    assert_uses(run, ci)
    shutil.rmtree(ci)
    assert_uses(run, tmp_path / "laptop")


def test_damaged_places_are_named(ci):
    (ci / "runs/found/paths.json").write_text("{")
    with pytest.raises(BadTrial, match=r"paths\.json beside it is damaged"):
        Trial.load(ci / "runs/found/trial.toml")
