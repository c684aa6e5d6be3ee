"""A file leaves the host with a run because of where it lies, and a secret leaves no hash that could be guessed."""

import base64
import hashlib
import os
import subprocess
from pathlib import Path

import pytest

from seatrial.engine.recording import fingerprint
from seatrial.engine.sharing import INCLUDE, Sharing, holds_key

KEY = "-----BEGIN PRIVATE KEY-----\n" + "A" * 64 + "\n"
CONTENTS = {"program": "\x7fELF", "key": KEY, "key.py": KEY}
CONTENTS |= {"local_script": "#!/bin/sh", "pgp": "PRIVATE KEY BLOCK-----\nComment: FAKE"}


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / ".cache"))
    (tmp_path / "project/.git").mkdir(parents=True)
    return tmp_path


def create(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(CONTENTS.get(path.name, "text"))
    return str(path)


@pytest.mark.parametrize(
    ("name", "is_shared"),
    [
        ("project/data/seed", True),
        ("project/certificates/key", False),
        ("project/pgp", False),
        ("project/.env", False),
        ("project/.git/config", False),
        ("tools/store/share/schema", True),
        ("tools/store/conf/key", False),
        ("tools/notes", False),
        ("anywhere/program", True),
        ("anywhere/site-packages/library/table", True),
        ("anywhere/site-packages/library/key", False),
        ("anywhere/site-packages/library/key.py", True),
        ("anywhere/node_modules/library/key", False),
        ("anywhere/node_modules/library/store.p12", False),
        (".config/service/token", False),
        (".local/share/service/token", False),
        ("other-project/settings", False),
        ("token", False),
    ],
)
def test_the_checkout_and_installed_software_are_shared_and_nothing_else(name, is_shared, home):
    programs = [create(home / prefix / "bin/program") for prefix in ("tools/store", ".local", ".")]
    create(home / "project/tests/system.toml")
    sharing = Sharing([home / "project/tests/system.toml"], programs)
    assert sharing.allows(create(home / name)) is is_shared


def checkout(home, *names):
    """Return the rule for a repository that tracks `data/tracked`, after creating these files and two programs."""
    project = home / "repository"
    programs = [create(project / name) for name in ("bin/program", "build/bin/program")]
    for name in ("data/tracked", *names):
        create(project / name)
    (project / ".gitignore").write_text("*.local\nlocal_*\n__pycache__\n/build\n/node_modules\n/.venv\n")
    subprocess.run("git init -q && git add -f data/tracked*", shell=True, cwd=project, check=True)
    return project, Sharing([project], programs)


@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_an_ignored_file_is_private_unless_it_is_a_program_or_a_library(umask, home):
    shared = ["data/tracked.local", "build/program", "build/app.js", "build/lib/table", "node_modules/library/table"]
    shared += [".venv/lib/site-packages/library/table", ".venv/lib/site-packages/local_library.py"]
    private = ["settings.local", ":odd name.local", "lib/settings.local", "build/settings"]
    private += [
        "local_settings.py",
        "__pycache__/local_settings.cpython-311.pyc",
        "data/local_config.js",
        "local_script",
    ]
    previous = os.umask(umask)
    try:
        project, sharing = checkout(home, "data/new", *shared, *private)
    finally:
        os.umask(previous)
    (project / "local_script").chmod(0o755)
    assert [name for name in (*shared, *private) if sharing.allows(str(project / name))] == shared
    assert sharing.allows(str(project / "data/new")) is (umask == 0o022)


def test_a_file_that_only_its_owner_can_read_is_private(home):
    names = ["data/tracked", "closed/file", "build/lib/token", "config.js", "data/program", "data/open"]
    project, sharing = checkout(home, *names)
    for name in (".", "data/tracked", "closed", "build/lib/token", "config.js", "data/program"):
        (project / name).chmod(0o700)
    assert [name for name in names if sharing.allows(str(project / name))] == ["data/program", "data/open"]


def test_without_git_no_data_of_a_repository_is_shared(home, monkeypatch):
    project, sharing = checkout(home)
    monkeypatch.setenv("PATH", "/nowhere")
    assert not sharing.allows(str(project / "data/tracked")) and sharing.allows(str(project / "bin/program"))


def test_a_key_in_a_program_counts_unless_that_is_a_library_of_the_distribution():
    program = b"\x7fELF" + KEY.encode()
    assert holds_key(Path("/usr/local/lib/libmine.so"), program) and holds_key(Path("/usr/lib/key.pem"), KEY.encode())
    assert not holds_key(Path("/usr/lib/x86_64-linux-gnu/libgnutls.so.30"), program)


def test_a_test_key_of_a_library_is_shared_until_the_user_replaces_it(home):
    key, record = home / "site-packages/library/key", home / "site-packages/library-1.dist-info/RECORD"
    create(record)
    digest = base64.urlsafe_b64encode(hashlib.sha256(KEY.encode()).digest()).decode().rstrip("=")
    record.write_text(f"library/key,sha256={digest},{len(KEY)}\n")
    assert Sharing([], []).allows(create(key))
    key.write_text(KEY.replace("AA", "BB"))
    assert not Sharing([], []).allows(str(key))


def test_the_home_directory_is_not_a_checkout(home):
    (home / ".git").mkdir()
    system = create(home / "system.toml")
    sharing = Sharing([home, home / "system.toml"], [])
    assert (sharing.allows(system), sharing.allows(create(home / ".config/service/token"))) == (True, False)


def test_a_link_from_the_checkout_does_not_share_its_target(home):
    (home / "project/link").symlink_to(create(home / ".config/token"))
    assert not Sharing([home / "project"], []).allows(str(home / "project/link"))


def test_a_path_can_be_included(home, monkeypatch):
    monkeypatch.setenv(INCLUDE, f"{home}/.config/service:{home}/project/.env")
    names = (".config/service/token", "project/.env", ".config/other")
    assert [Sharing([], []).allows(create(home / name)) for name in names] == [True, True, False]


def test_the_digest_of_a_secret_shows_a_change_but_only_under_the_hosts_key(home, monkeypatch):
    def digests(value):
        found = fingerprint([create(home / "token")], {"TOKEN": value}, lambda _: True)
        return found[str(home / "token")], found["$TOKEN"]

    first = digests("text")
    assert first == digests("text") != digests("other")
    assert hashlib.sha256(b"text").hexdigest()[:16] not in "".join(first)
    monkeypatch.setenv("XDG_CACHE_HOME", str(home / "elsewhere"))
    assert set(first).isdisjoint(digests("text"))
