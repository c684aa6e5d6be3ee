"""A file leaves the host with a run because of where it lies, and a secret leaves no hash that could be guessed."""

import base64
import hashlib
from pathlib import Path

import pytest

from seatrial.engine.recording import fingerprint
from seatrial.engine.sharing import INCLUDE, Sharing, holds_key

KEY = "-----BEGIN PRIVATE KEY-----\n" + "A" * 64 + "\n"
CONTENTS = {"program": "\x7fELF", "key": KEY, "key.py": KEY}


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
        ("project/certificates/key", True),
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
