"""The Go module and the Rust crate: their own tests, their linters, and the example suites outside the checkout."""

import json
import re
import shutil
import zipfile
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
@pytest.mark.sampled(1)
def test_a_suite_passes(examples, language):
    run(language, TEST[language], examples / f"raft-tests-{language}")


@languages
def test_a_suite_passes_on_etcd(examples, language):
    if shutil.which("etcd") is None:
        pytest.skip("this test requires etcd")
    run(language, TEST[language], examples / f"raft-tests-{language}", SEATRIAL_SYSTEM="etcd")


@languages
@pytest.mark.sampled(1)
def test_a_suite_finds_a_planted_mistake(examples, language):
    command = {"go": "go test -run Uncommitted", "rust": "cargo test overwritten"}[language]
    directory = examples / f"raft-tests-{language}"
    output = run(language, command, directory, passes=False, SEATRIAL_OPTIONS="mistake=ack-by-index")
    assert "linearizability: INVALID" in output and Path(re.search(r"report: (\S+)", output)[1]).is_file()


# Each mistake with a part of the name of the test that finds it, in Go and in Rust.
FOUND_BY = {
    "half-is-majority": {"go": "HalfOfTheNodes", "rust": "neither_half"},
    "long-lease": {"go": "DeposedLeader", "rust": "deposed_leader"},
    "match-at-reply": {"go": "LateResponse", "rust": "late_response"},
    "no-prev-term": {"go": "ReturningLeader", "rust": "returning_leader"},
    "old-term-commit": {"go": "EarlierTerm", "rust": "earlier_term"},
    "vote-by-length": {"go": "OlderLog", "rust": "older_log"},
}


@pytest.mark.sampled(2)
@languages
@pytest.mark.parametrize("mistake", FOUND_BY)
def test_a_suite_finds_each_mistake_that_a_script_can_show(examples, language, mistake):
    command = {"go": "go test -run", "rust": "cargo test"}[language] + f" {FOUND_BY[mistake][language]}"
    directory = examples / f"raft-tests-{language}"
    assert "report: " in run(language, command, directory, passes=False, SEATRIAL_OPTIONS=f"mistake={mistake}")


@languages
@pytest.mark.sampled(1)
def test_a_suite_expects_no_more_than_the_system_declares(examples, language):
    source, system = examples / "raft/raftkv.c", examples / "raft/raftkv.toml"
    source.write_text(source.read_text().replace("    load();", '    unlink("wal"); load();'))
    command = {"go": "go test -v -run RestartOfAll", "rust": "cargo test restart_of_all"}[language]
    directory = examples / f"raft-tests-{language}"
    assert "linearizability: INVALID" in run(language, command, directory, passes=False)
    system.write_text(f"survives_on_all_nodes = []\n{system.read_text()}")
    assert "does not list kill in survives_on_all_nodes" in run(language, command, directory)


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
    page = (ROOT / "docs/guides/go-and-rust.md").read_text()
    test = re.search(rf"(?s)```{language}\n(.*?)```", page)[1]
    system = (ROOT / "examples/raft/raftkv.toml").read_text().replace('install = "', 'install = "echo >> builds; ')
    shutil.copy(ROOT / "examples/raft/raftkv.c", tmp_path)
    (tmp_path / "store.toml").write_text(system)
    # Each of the two tests runs in a process of its own.
    for name in ("a", "b"):
        path = tmp_path / (f"{name}/failover_test.go" if language == "go" else f"tests/{name}.rs")
        path.parent.mkdir(exist_ok=True)
        path.write_text(test)
    create = {"go": "go mod init example.com/store", "rust": "cargo init --lib --vcs none --name store"}[language]
    run(language, create, tmp_path)
    command, printed = re.search(rf"(?s)\$ (seatrial library {language}.*?)\n(.*?)```", page).groups()
    assert run(language, command, tmp_path) == printed
    if language == "rust":
        run(language, printed.splitlines()[-1], tmp_path)
    run(language, {"go": "go test ./...", "rust": "cargo test --tests"}[language], tmp_path)
    assert (tmp_path / "builds").read_text() == "\n"
    if language == "go":
        assert "cached" not in run(language, "go test ./a", tmp_path)


def test_the_users_of_a_module_that_follows_the_guide_can_install_it_and_tidy_their_own(tmp_path):
    module, versions, user = tmp_path / "module", tmp_path / "proxy/example.com/store/@v", tmp_path / "user"
    for directory in (module / "cmd/store", versions, user):
        directory.mkdir(parents=True)
    run("go", "go mod init example.com/store && seatrial library go --package", module)
    test = re.search(r"(?s)```go\n(.*?)```", (ROOT / "docs/guides/go-and-rust.md").read_text())[1]
    (module / "store_test.go").write_text(test.replace("package clustertest", "package store"))
    (module / "store.go").write_text("package store\nconst X = 1\n")
    (module / "cmd/store/main.go").write_text("package main\nfunc main() {}\n")
    shutil.copy(module / "go.mod", versions / "v1.0.0.mod")
    (versions / "v1.0.0.info").write_text(json.dumps({"Version": "v1.0.0"}))
    (versions / "list").write_text("v1.0.0\n")
    with zipfile.ZipFile(versions / "v1.0.0.zip", "w") as archive:
        for path in filter(Path.is_file, module.rglob("*")):
            archive.write(path, f"example.com/store@v1.0.0/{path.relative_to(module)}")
    (user / "main.go").write_text('package main\nimport "example.com/store"\nfunc main() { println(store.X) }\n')
    settings = {"GOPROXY": (tmp_path / "proxy").as_uri(), "GOSUMDB": "off", "GOFLAGS": "-modcacherw"}
    settings |= {"GOMODCACHE": str(tmp_path / "cache"), "GOBIN": str(tmp_path / "bin")}
    run("go", "go install example.com/store/cmd/store@v1.0.0", tmp_path, **settings)
    assert "example.com/store v1.0.0" in run(
        "go", "go mod init user && go mod tidy && go list -m all", user, **settings
    )
