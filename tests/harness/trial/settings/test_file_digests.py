"""Only this user can compare the digest of a file that may hold a password."""

import hashlib

import pytest

from seatrial.harness.trial.settings.file_digests import has_another_key, part_of


@pytest.mark.parametrize(("content", "is_keyed"), [(b"password = a", True), (b"\x7fELF", False)])
def test_only_a_compiled_program_has_a_plain_digest(content, is_keyed, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "first"))
    (file := tmp_path / "file").write_bytes(content)
    stored = part_of(file, is_script=False).stored
    assert (stored != hashlib.sha256(content).hexdigest()[:16], has_another_key(stored)) == (is_keyed, False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "second"))
    assert has_another_key(stored) is is_keyed
