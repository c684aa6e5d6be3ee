"""The Go module and the Rust crate: their own tests, their linters, and the example suites outside the checkout."""

import json
import re
import shutil
from pathlib import Path

import pytest
from tests import warm
from tests.clients.toolchains import PROGRAMS, run

pytestmark = [pytest.mark.slow, pytest.mark.external, pytest.mark.timeout(1200)]
ROOT = Path(__file__).resolve().parents[2]
TEST = {"go": "go test -parallel 2", "rust": "cargo test -- --test-threads 2"}
languages = pytest.mark.parametrize("language", PROGRAMS)


@pytest.fixture
def examples(tmp_path):
    warm.run([*warm.SEATRIAL, "examples"], cwd=tmp_path, check=True)
    return tmp_path / "examples"


@languages
@pytest.mark.parametrize("system", ["raft", "etcd"])
def test_a_suite_passes(examples, language, system):
    if system == "etcd" and shutil.which("etcd") is None:
        pytest.skip("this test requires etcd")
    chosen = {"SEATRIAL_SYSTEM": "etcd"} if system == "etcd" else {}
    run(language, TEST[language], examples / f"raft-tests-{language}", **chosen)


@languages
def test_a_passing_suite_says_once_that_the_edition_is_missing(examples, language):
    system = examples / "raft/raftkv.toml"
    system.write_text(re.sub(r"(?m)^edition.*", "", system.read_text()))
    assert run(language, TEST[language], examples / f"raft-tests-{language}").count("has no edition") == 1


@languages
def test_a_suite_finds_a_planted_mistake(examples, language):
    command = {"go": "go test -run Uncommitted", "rust": "cargo test overwritten"}[language]
    directory = examples / f"raft-tests-{language}"
    output = run(language, command, directory, passes=False, SEATRIAL_OPTIONS="mistake=ack-by-index")
    assert "linearizability: INVALID" in output and Path(re.search(r"report: (\S+)", output)[1]).is_file()


@languages
def test_the_tests_of_a_library_pass(tmp_path, language):
    for directory in (f"clients/{language}", "examples/raft"):
        shutil.copytree(ROOT / directory, tmp_path / directory, ignore=shutil.ignore_patterns("target"))
    run(language, TEST[language], tmp_path / "clients" / language)


def test_the_go_code_is_clean():
    for directory in ("clients/go", "examples/raft-tests-go", "examples/scenario-go"):
        assert run("go", "go vet ./... && gofmt -l .", ROOT / directory) == ""


def test_the_rust_code_is_clean():
    for directory in ("clients/rust", "examples/raft-tests-rust"):
        run("rust", "cargo fmt --check && cargo clippy --all-targets -- -D warnings", ROOT / directory)


@languages
def test_the_guide_works_in_a_new_project_and_the_system_is_built_once(tmp_path, language):
    page = (ROOT / "docs/guides" / {"go": "go.md", "rust": "rust-tests.md"}[language]).read_text()
    test = re.search(rf"(?s)```{language}\n(.*?)```", page)[1]
    system = (ROOT / "examples/raft/raftkv.toml").read_text().replace('install = "', 'install = "echo >> builds; ')
    shutil.copy(ROOT / "examples/raft/raftkv.c", tmp_path)
    (tmp_path / "store.toml").write_text(system)
    # Each of the two tests runs in a process of its own.
    for name in ("a", "b"):
        path = tmp_path / (f"{name}/store_test.go" if language == "go" else f"tests/{name}.rs")
        path.parent.mkdir(exist_ok=True)
        path.write_text(test.replace('"store.toml', '"../store.toml') if language == "go" else test)
    run(language, {"go": "go mod init store", "rust": "cargo init --lib --vcs none --name store"}[language], tmp_path)
    command = json.loads(run(language, f"seatrial library {language} --json", tmp_path))["command"]
    assert command in page
    run(language, command, tmp_path)
    run(language, {"go": "go test ./...", "rust": "cargo test --tests"}[language], tmp_path)
    assert (tmp_path / "builds").read_text() == "\n"
    if language == "go":
        assert "cached" not in run(language, "go test ./...", tmp_path)
