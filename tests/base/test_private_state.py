"""The private state is closed to other users, is bounded, and finds only what it has kept."""

import os
import stat

import pytest

from seatrial import private_state
from seatrial.secret_names import secrets_in


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return tmp_path / "state/seatrial"


def test_only_the_user_can_read_the_state(state):
    assert private_state.find(private_state.keep(b"FAKE")).read_bytes() == b"FAKE"
    assert private_state.password_file("cookie").read_text() == private_state.password()
    private_state.process_directory()
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in (state, *state.rglob("*"))}
    assert modes == {(True, 0o700), (False, 0o600)}


def test_a_digest_leads_to_no_other_file():
    private_state.keep(b"FAKE")
    private_state.password()
    assert [private_state.find(digest) for digest in ("", "keyed:../login/password", f"keyed:{'0' * 16}")] == [None] * 3


@pytest.mark.parametrize(("limit", "value"), [("KEPT_MAX", 2), ("KEPT_BYTES_MAX", 12)])
def test_the_least_recently_used_secrets_are_removed(limit, value, monkeypatch):
    monkeypatch.setattr(private_state, limit, value)
    digests = [private_state.keep(b"FAKE-%d" % number) for number in range(4)]
    for age, digest in enumerate(digests):
        os.utime(private_state.find(digest), (age, age))
    private_state.find(digests[0])
    private_state.remove_oldest()
    assert [private_state.find(digest) is not None for digest in digests] == [True, False, False, True]


def test_the_directory_of_a_killed_process_is_removed_and_that_of_a_live_one_is_not(state):
    live = private_state.process_directory()
    (killed := state / "running/killed").mkdir()
    (killed / "lock").touch()
    for path in (live, killed):
        os.utime(path, (0, 0))
    private_state._locked_directory(state / "running", -1)
    assert live.exists() and not killed.exists()


def test_a_deleted_password_is_replaced_everywhere(state):
    first = private_state.password_file("cookie").read_text()
    (state / "login/password").unlink()
    assert private_state.password_file("cookie").read_text() == private_state.password() != first


def test_without_a_writable_home_the_state_is_in_the_cache(tmp_path):
    (tmp_path / "state").touch()
    assert private_state.find(private_state.keep(b"FAKE")).is_relative_to(tmp_path / "cache")


def test_the_secrets_among_variables():
    secret = {"GH_PAT": "FAKE-1", "STRIPE_KEY": "FAKE-2", "MYSQL_PWD": "FAKE-3", "apiToken": "FAKE-4"}
    plain = {"PWD": "/project", "OLDPWD": "/project", "PATH": "/usr/bin", "KEYBOARD": "german", "USE_AUTH": "true"}
    assert secrets_in(secret | plain | {"URL": "db://user:FAKE-5@host"}) == {f"FAKE-{number}" for number in range(1, 6)}
