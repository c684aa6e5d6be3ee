"""`seatrial library`, and the libraries beside the examples."""

import json
from pathlib import Path

import pytest

from seatrial.cli.examples_command import examples_command
from seatrial.cli.library_command import library_command


@pytest.mark.parametrize(("language", "file"), [("go", "cluster.go"), ("rust", "src/lib.rs")])
def test_a_copy_is_updated_but_other_files_are_not_overwritten(tmp_path, language, file):
    assert library_command(language, tmp_path / "copy") == 0
    (tmp_path / "copy" / file).write_text("old")
    assert library_command(language, tmp_path / "copy") == 0
    assert (tmp_path / "copy" / file).read_text() != "old"
    assert (tmp_path / "copy/LICENSE").read_bytes() == (Path(__file__).parents[2] / "LICENSE").read_bytes()
    assert library_command(language, tmp_path) == 2 and not (tmp_path / file).exists()


@pytest.mark.parametrize(
    "manifest",
    [
        "module example.com/a/v2\ngo 1.25.1\n",
        '\ufeff// A store.\r\nmodule "example.com/a/v2" // Deprecated: b\r\n\r\ngo 1.22\r\n',
    ],
)
def test_a_package_gets_the_import_path_of_its_module(tmp_path, capsys, manifest):
    (tmp_path / "go.mod").write_bytes(manifest.encode())
    for _ in range(2):
        assert library_command("go", tmp_path / "x/seatrial", package=True, json=True) == 0
        assert json.loads(capsys.readouterr().out)["import"] == "example.com/a/v2/x/seatrial"
    assert (tmp_path / "x/seatrial/LICENSE").is_file() and not (tmp_path / "x/seatrial/go.mod").exists()
    assert library_command("go", tmp_path / "x", package=True) == 2


def test_a_package_needs_a_recent_go_module(tmp_path):
    assert library_command("go", tmp_path / "copy", package=True) == 2 and not (tmp_path / "copy").exists()
    (tmp_path / "go.mod").write_text("module a\ngo 1.20\n")
    assert library_command("go", tmp_path / "copy", package=True) == 2 and not (tmp_path / "copy").exists()
    assert library_command("rust", tmp_path / "copy", package=True) == 64


def test_an_unknown_language_is_a_usage_error(tmp_path):
    assert library_command("golang", tmp_path) == 64


def test_the_examples_depend_on_libraries_in_their_own_directory(tmp_path):
    assert examples_command(tmp_path) == 0
    for manifest, language in ("raft-tests-go/go.mod", "go"), ("openraft/Cargo.toml", "rust"):
        assert f"../libraries/{language}" in (tmp_path / manifest).read_text()
        assert (tmp_path / "libraries" / language / "README.md").is_file()
