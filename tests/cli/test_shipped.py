"""`seatrial docs` and `seatrial examples`: what a checkout has beside the source."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from seatrial import systems
from seatrial.cli.docs_command import docs_command
from seatrial.cli.name_entries import explanations_of
from seatrial.cli.parser import run_arguments
from seatrial.inputs import plugins
from seatrial.inputs.files import shipped

DOCS = Path(__file__).parents[2] / "docs"


def test_the_examples_are_written_once_and_replace_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    directory = tmp_path / "a" / "b"
    assert run_arguments(["examples", str(directory)]) == 0
    written = [Path(line) for line in capsys.readouterr().out.splitlines()]
    assert directory / "registers.toml" in written and directory / "zoo" / "etcd-14370.toml" in written
    assert sorted(path for path in directory.rglob("*") if path.is_file()) == sorted(written)
    assert run_arguments(["examples", str(directory)]) == 0
    (directory / "registers.js").write_text("mine")
    (directory / "registers.toml").unlink()
    assert run_arguments(["examples", str(directory)]) == 2
    assert (directory / "registers.js").read_text() == "mine" and not (directory / "registers.toml").exists()


@pytest.mark.full
def test_every_page_is_listed_and_printed_by_its_full_or_short_name(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["docs"]) == 0
    listed = {line.split()[0] for line in capsys.readouterr().out.splitlines()}
    for path in DOCS.rglob("*.md"):
        name = path.relative_to(DOCS).with_suffix("").as_posix()
        assert name in listed
        for spelling in (name, f"docs/{name}.md", path.stem):
            assert docs_command(spelling) == 0
            page, _, entries = capsys.readouterr().out.partition(path.read_text())
            assert not page and (not entries or entries.startswith("\n# `")), spelling
    assert run_arguments(["docs", "glosary"]) == 2
    assert "did you mean 'glossary'" in capsys.readouterr().err


def test_the_list_begins_with_the_main_path_and_has_the_steps_of_an_upgrade(capsys: pytest.CaptureFixture[str]) -> None:
    assert docs_command(None) == 0
    listed = [line.split()[0] for line in capsys.readouterr().out.splitlines()]
    assert listed[3:7] == ["start/describe", "start/search", "start/debug-and-verify", "start/ci"]
    assert docs_command("changelog") == 0
    assert "## Upgrading from an earlier release" in capsys.readouterr().out


def test_the_built_in_systems_are_copied_as_ordinary_files(tmp_path: Path) -> None:
    assert run_arguments(["examples", str(tmp_path)]) == 0
    package = Path(systems.__file__).parent
    sources = [path for path in package.rglob("[a-z]*") if path.is_file() and "__pycache__" not in path.parts]
    assert package / "redis_with_sentinel.py" in sources
    for source in sources:
        copy = tmp_path / source.relative_to(package)
        assert not copy.is_symlink() and copy.read_bytes() == source.read_bytes()


def test_a_stored_run_of_a_known_bug_finds_the_driver_that_was_among_the_examples() -> None:
    pytest.importorskip("redis")
    assert plugins.find(f"{shipped('examples')}/zoo/../redis_with_sentinel.py:Redis").__name__ == "Redis"
    with pytest.raises(plugins.BadExtension, match="there is no file"):
        plugins.find(f"{shipped('examples')}/zoo/redis_with_sentinel.py:Redis")


def test_only_the_named_examples_are_written(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_arguments(["examples", str(tmp_path), "--only", "raft", "--only", "payments"]) == 0
    written = {Path(line).relative_to(tmp_path).as_posix() for line in capsys.readouterr().out.splitlines()}
    assert written - {"raft/raftkv"} == {"raft/raftkv.c", "raft/raftkv.toml", "payments.py"}
    assert run_arguments(["examples", str(tmp_path / "other"), "--only", "rafd"]) == 64
    assert "raft" in capsys.readouterr().err and not (tmp_path / "other").exists()


def test_every_term_of_the_glossary_is_explained(capsys: pytest.CaptureFixture[str]) -> None:
    rows = [line for line in (DOCS / "reference/glossary.md").read_text().splitlines() if line.startswith("| ")]
    terms = [term for row in rows[1:] for term in row.split(" | ")[0].removeprefix("| ").split(", ")]
    assert {"hold", "position", "cohort", "broken rule"} <= set(terms)
    entries = {term: explanations_of(term) for term in (*terms, "Cohorts", "broken-rule")}
    assert [term for term, found in entries.items() if "a term of the glossary" not in "".join(found)] == []
    assert docs_command("cohort") == 0 and "](" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("word", "heading"),
    [
        ("histories", "`history`, a term"),
        ("searches", "`search`, a term"),
        ("final read", "`final reads`, a term"),
        ("real process", "`real processes`, a term"),
        ("lost write", "`lost-write`, an anomaly"),
        ("Valid", "`VALID`, a word"),
        ("not ready", "`READY`, a word"),
        ("builtin", "`builtin`, a named system"),
        ("clients", "`clients`, a key"),
    ],
)
def test_a_name_is_explained_in_any_case_and_number(word: str, heading: str) -> None:
    assert heading in explanations_of(word)[0]


@pytest.mark.parametrize(
    ("arguments", "rows_max", "word"),
    [([], 23, "stress"), (["docs"], 23, "tutorial"), (["examples"], 23, "raft/"), (["list", "workloads"], 999, "kv")],
)
def test_a_first_screen_fits_a_terminal_of_80_by_24(
    arguments: list[str],
    rows_max: int,
    word: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    run_arguments(arguments)
    screen = capsys.readouterr().out
    assert word in screen and len(screen.splitlines()) <= rows_max
    assert [line for line in screen.splitlines() if len(line) > 80] == []
