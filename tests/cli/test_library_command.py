"""`seatrial library`, and the libraries beside the examples."""

import pytest

from seatrial.cli.examples_command import examples_command
from seatrial.cli.library_command import library_command


@pytest.mark.parametrize(("language", "file"), [("go", "cluster.go"), ("rust", "src/lib.rs")])
def test_a_copy_is_updated_but_other_files_are_not_overwritten(tmp_path, language, file):
    assert library_command(language, tmp_path / "copy") == 0
    (tmp_path / "copy" / file).write_text("old")
    assert library_command(language, tmp_path / "copy") == 0
    assert (tmp_path / "copy" / file).read_text() != "old"
    assert library_command(language, tmp_path) == 2 and not (tmp_path / file).exists()


def test_an_unknown_language_is_a_usage_error(tmp_path):
    assert library_command("golang", tmp_path) == 64


def test_the_examples_depend_on_libraries_in_their_own_directory(tmp_path):
    assert examples_command(tmp_path) == 0
    for manifest, language in ("raft-tests-go/go.mod", "go"), ("openraft/Cargo.toml", "rust"):
        assert f"../libraries/{language}" in (tmp_path / manifest).read_text()
        assert (tmp_path / "libraries" / language / "README.md").is_file()
