"""The rules that a program can check: who imports whom, sizes, banned calls, names, dead modules, documents."""

from __future__ import annotations

import ast
import functools
import importlib
import re
import sys
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.full  # Parsing the whole source takes seconds. `make lint` runs these tests.

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "src" / "seatrial"
MODULES = sorted(SOURCE.rglob("*.py"))
TESTS = sorted((ROOT / "tests").rglob("*.py"))
DOCUMENTS = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])

# These modules import nothing else from the project, and every package may import them.
SHARED = {"env", "marks", "inputs", "text", "lifetimes", "exit_status", "history"}
SHARED |= {"assumptions", "fault_traits", "http_guard", "idle_leader", "output_files", "cache", "errors", "frames"}
SHARED |= {"findings_file", "membership"}
SHARED |= {"private_state", "secret_names", "socket_owners"}
# Allowed imports, keyed by package. The longest matching key applies, and a package may always import itself.
MAY_IMPORT = {
    **dict.fromkeys(SHARED, ""),
    "exit_status": "text.terminal text.github",
    "findings_file": "inputs text",
    "history": "fault_traits membership",
    "http_guard": "inputs.addresses",
    "inputs": "text",
    "private_state": "cache",
    "__main__": "cli.launcher",
    "cli": "stress scenario applications simtest harness checkers engine sim server",
    "cli.launcher": "cli.parser server harness.proxy",
    "cli.zoo": "harness.environments.local harness.drivers.packages harness.drivers harness.trial "
    "harness.output.report",
    "pytest_plugin": "scenario simtest.mutants harness engine checkers sim",
    "api": "harness checkers",
    "systems": "api",
    "scenario": "applications harness checkers sim",
    "applications": "harness checkers",
    "simtest": "harness checkers sim server",
    "stress": "engine",
    "checkers": "",
    "engine": "",
    "sim": "",
    "server": "",
    "server.kafka": "server.state",
    "server.raft": "",
    "server.state": "server.raft",
    "server.storage": "server.raft",
    "server.transport": "server.raft",
    "harness.cluster": "harness.cluster.node harness.proxy",
    "harness.cluster.node": "",
    "harness.drivers": "harness.cluster harness.environments.containers harness.drivers.packages harness.workloads "
    "harness.operations harness.proxy.messages.format checkers.answers.http_fields",
    "harness.drivers.compose": "harness.output.assertion_files harness.cluster harness.environments.containers "
    "harness.environments.local harness.drivers harness.drivers.packages harness.proxy harness.output.rundir "
    "harness.workloads engine.sharing",
    "harness.drivers.maelstrom": "harness.cluster harness.workloads.program harness.workloads.program_client "
    "harness.workloads.resting",
    "harness.drivers.packages": "",
    "harness.drivers.registry": "harness.cluster harness.drivers.compose harness.environments.containers "
    "harness.drivers.maelstrom harness.drivers.packages harness.drivers harness.proxy.messages.format",
    "harness.environments.containers": "harness.cluster harness.drivers.packages",
    "harness.environments.exact": "harness.cluster harness.environments.local harness.drivers.packages "
    "harness.drivers.registry harness.environments.spawn harness.drivers harness.workloads.lean_http "
    "engine",
    "harness.environments.local": "engine.blocks.marks harness.output.assertion_files harness.cluster harness.proxy "
    "harness.output.rundir harness.environments.containers harness.environments.local.subreaper harness.drivers",
    "harness.environments.local.subreaper": "",
    "harness.environments.registry": "engine harness.cluster harness.drivers.registry harness.environments",
    "harness.environments.simulated": "harness.cluster harness.proxy harness.drivers harness.workloads server sim",
    "harness.environments.spawn": "harness.cluster harness.environments.local harness.drivers.packages "
    "harness.proxy harness.drivers.registry harness.output.rundir harness.drivers",
    "harness.explore": "harness.cluster harness.environments.local harness.output.report harness.output.rundir "
    "harness.drivers harness.environments.local.subreaper harness.drivers.packages harness.workloads.program "
    "harness.drivers.registry harness.environments.spawn harness.trial harness.workloads checkers "
    "engine.sharing",
    "harness.faults": "harness.proxy harness.cluster harness.workloads.kafka",
    "harness.operations": "harness.cluster.node harness.workloads checkers",
    "harness.output.assertion_files": "harness.output.rundir",
    "harness.output.explain": "harness.cluster.status harness.faults.base harness.faults.process "
    "harness.faults.rounds "
    "harness.cluster.complaints harness.output.log_lines harness.output.report.summary harness.output.report.life "
    "checkers",
    "harness.output.log_lines": "harness.cluster harness.output.report harness.output.rundir",
    "harness.output.record_file": "",
    "harness.output.report": "harness.environments.registry harness.output.record_file harness.output.rundir "
    "harness.workloads.kv_api checkers",
    "harness.output.rundir": "",
    "harness.output.view": "harness.output.report harness.output.rundir",
    "harness.proxy": "harness.environments.local.subreaper",
    "harness.recorder": "harness.cluster harness.drivers harness.environments.local harness.workloads "
    "harness.operations",
    "harness.scripted": "harness.cluster harness.faults.base harness.workloads checkers sim.case",
    "harness.search": "harness.cluster engine harness.faults harness.output.record_file "
    "harness.drivers.registry harness.output.report harness.output.rundir harness.trial checkers "
    "harness.environments.registry harness.output.log_lines harness.drivers.notices",
    "harness.trial": "harness.output.log_lines "
    "harness.output.assertion_files harness.cluster engine harness.environments.exact "
    "harness.drivers.registry harness.environments.registry harness.output.explain harness.faults "
    "harness.environments.local harness.output.report harness.output.rundir harness.output.record_file "
    "harness.environments.simulated harness.drivers harness.workloads harness.operations checkers sim",
    "harness.trial.runners.repeat": "harness checkers engine",
    "harness.trial.runners.shared_host": "harness checkers",
    "harness.trial.runners.benches": "harness checkers",
    "harness.trial.runners.register_trial": "harness checkers",
    "harness.trial.runners.dispatch": "checkers.problems harness.trial harness.output.report harness.output.rundir",
    "harness.trial.runners.shrink_command": "harness checkers",
    "harness.workloads": "harness.cluster.node harness.workloads.program checkers",
    "harness.workloads.program": "harness.cluster.node",
    "harness.workloads.registry": "harness.cluster.node harness.workloads harness.operations checkers",
}
# The packages of harness.search. Each imports only those before it, and the modules beside them may import all.
SEARCH_ORDER = ("draw", "findings", "checklist", "work", "record", "present")
# These packages only group others.
GROUPS = ("harness", "harness.environments", "harness.output")
# These packages are pure state machines, so `marks` is the only shared module that they may use.
PURE = {"server.raft", "server.state", "server.kafka"}
STANDARD_LIBRARY_ONLY = {
    "env",
    "marks",
    "exit_status",
    "history",
    "harness.cluster.node",
    "harness.output.rundir",
    "server.raft",
}
# Each of these third-party packages is confined to the listed modules.
STANDS_IN = {
    "jinja2": {"harness.output.report.html"},
    "click": {"cli.parser", "inputs.click_commands", "cli.command_group"},
    "prometheus_client": {"server.metrics", "harness.proxy.metrics"},
    "uvloop": {"server.process", "harness.proxy.process"},
    "numpy": {
        "checkers.kafka.partition_log_numpy",
        "checkers.formats.edn_tokens",
        "checkers.formats.transaction_steps",
        "checkers.txn.register_suspects",
        "checkers.txn.suspects",
        "checkers.linear.unique_values_numpy",
    },
    "grpc": {"server.transport.grpc"},
    "cryptography": {"harness.drivers.certificates"},
    "google": {"server.transport.raft_pb2", "harness.workloads.grpc_calls"},
    "grpclib": {"harness.workloads.grpc_calls"},
}
BANNED_IN_SERVER = frozenset({"time", "random", "secrets", "threading", "uuid", "datetime", "subprocess", "tempfile"})
BANNED_NAMES = frozenset({"utils", "util", "common", "helpers", "helper", "misc"})
MODULE_LINES_MAX = 700
FUNCTION_LINES_MAX = 70
TESTED_BY_NAME = ("harness.search", "harness.trial")
MOCK_FREE_TESTS = {"server", "sim", "simtest", "checkers"}


@functools.cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text())


@functools.cache
def nodes_of(path: Path) -> tuple[ast.AST, ...]:
    return tuple(ast.walk(tree_of(path)))


def name_of(path: Path) -> str:
    """`raft.node` for src/seatrial/server/raft/node.py; `raft` for its __init__."""
    parts = list(path.relative_to(SOURCE).with_suffix("").parts)
    if parts[-1] == "__init__":
        parts.pop()
    return ".".join(parts)


MODULE_NAMES = frozenset(f"seatrial.{name_of(path)}" for path in MODULES)


@functools.cache
def imports_of(path: Path) -> tuple[tuple[str, int], ...]:
    """Every module that a file imports, wherever in it, with the line; none of them is relative."""
    found = []
    for node in nodes_of(path):
        if isinstance(node, ast.Import):
            found += [(alias.name, node.lineno) for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}:{node.lineno}: relative import; write it in full"
            names = [f"{node.module}.{alias.name}" for alias in node.names]
            if not MODULE_NAMES.issuperset(names):
                names.append(node.module or "")
            found += [(name, node.lineno) for name in names]
    return tuple(found)


def package_of(module: str) -> str:
    return module.split(".")[0]


def nowhere(offences: Iterator[str]) -> None:
    """A rule is broken in no file; or else in these, all of them told."""
    assert not (found := list(offences)), "\n".join(found)


def is_within(module, package):
    return f"{module}.".startswith(f"{package}.")


@functools.cache
def layer_of(module):
    return max((key for key in MAY_IMPORT if is_within(module, key)), key=len, default=None)


@functools.cache
def may_import(module, target):
    layer = layer_of(module)
    shared = {"marks"} if layer in PURE else set() if layer in SHARED else SHARED
    return any(is_within(target, allowed) for allowed in (layer, "__version__", *shared, *MAY_IMPORT[layer].split()))


def test_imports_follow_the_table() -> None:
    def offences() -> Iterator[str]:
        for path in MODULES:
            if (name := name_of(path)) in ("", *GROUPS):
                continue
            if layer_of(name) is None:
                yield f"{path} is not in the import table; add its package here and to ARCHITECTURE.md"
                continue
            for module, line in imports_of(path):
                target = module.removeprefix("seatrial.")
                if target != module and not may_import(name, target):
                    yield f"{path}:{line}: {layer_of(name)} may not import {target}"

    nowhere(offences())


def test_the_packages_of_the_harness_form_no_cycle():
    uses = {layer: set() for layer in MAY_IMPORT if is_within(layer, "harness")}
    for layer, used in uses.items():
        used.update(map(layer_of, MAY_IMPORT[layer].split()))
    for path in MODULES:  # An entry that allows all of `harness` does not show what is used.
        if (layer := layer_of(name_of(path))) in uses:
            uses[layer].update(layer_of(module.removeprefix("seatrial.")) for module, _ in imports_of(path))
    order = list(TopologicalSorter({layer: used - {layer} for layer, used in uses.items()}).static_order())
    chain = ["harness.drivers", "harness.environments.local", "harness.drivers.compose", "harness.trial"]
    assert sorted(chain, key=order.index) == chain


def test_modules_form_no_cycle():
    """An import for a type annotation counts too. The built-in server and the simulator are exempt."""
    modules = {
        f"seatrial.{name_of(path)}": path for path in MODULES if package_of(name_of(path)) not in ("sim", "server")
    }
    uses = {name: {module for module, _ in imports_of(path)} - {name} for name, path in modules.items()}
    assert "seatrial.harness.proxy.connection" in uses["seatrial.harness.proxy.proxy"]
    TopologicalSorter(uses).prepare()


def test_the_import_table_applies_inside_the_server_and_the_harness():
    assert may_import("server.storage.group_log", "server.raft.log")
    assert not may_import("server.raft.node", "server.storage")
    assert not may_import("server.raft.node", "env")
    assert not may_import("server.kafka.handlers.fetch", "server.node")
    assert not may_import("harness.environments.local.cluster", "server.node")
    assert not may_import("sim.world", "server.raft")


def test_the_engine_imports_only_shared_modules_and_no_environment_imports_the_trial():
    assert MAY_IMPORT["engine"] == ""
    environments = [name for name in map(name_of, MODULES) if name.startswith("harness.environments.")]
    nowhere(name for name in environments if may_import(name, "harness.trial.settings"))


def test_code_asks_for_the_traits_of_an_environment_and_not_for_its_name():
    def offences():
        for path in MODULES:
            if name_of(path) == "harness.cluster.spec":  # It is below the environments, and defines its own trait.
                continue
            for number, line in enumerate(path.read_text().splitlines(), 1):
                if re.search(r'env\w*"?\)? (==|!=|in|not in) \(?"(local|sim|netns|exact)"', line):
                    yield f"{path}:{number}: use a trait from harness/environments/registry.py, as in `trial.runs_in`"

    nowhere(offences())


def test_each_package_of_the_search_imports_only_those_before_it():
    def rank(module):
        places = [is_within(module, f"harness.search.{package}") for package in SEARCH_ORDER]
        return places.index(True) if any(places) else len(SEARCH_ORDER)

    assert {path.parent.name for path in (SOURCE / "harness/search").glob("*/*.py")} == set(SEARCH_ORDER)
    assert rank("harness.search.draw.trials") < rank("harness.search.record.journal") < rank("harness.search.agenda")
    nowhere(
        f"{path}:{line}: {module} comes later in the order {', '.join(SEARCH_ORDER)}, and then the loop"
        for path in MODULES
        for module, line in imports_of(path)
        if is_within(module, "seatrial.harness.search") and rank(module.removeprefix("seatrial.")) > rank(name_of(path))
    )


def test_the_judge_and_the_settings_do_not_import_the_live_run():
    readers = [path for path in MODULES if name_of(path).startswith(("harness.trial.judge", "harness.trial.settings"))]
    assert readers
    nowhere(
        f"{path}:{line}: {module} needs a running cluster"
        for path in readers
        for module, line in imports_of(path)
        if is_within(module, "seatrial.harness.trial.live")
    )


CHANGE_OF_THE_RECORD = re.compile(
    r"collected\.\w+(\[.*\])? [-+|]?= |del \S*collected\.\w"
    r"|collected\.\w+\.(append|extend|insert|remove|pop|clear|update|setdefault)\("
)
BRANCH_ON_A_SENTENCE = re.compile(
    r"\b(stop|doubt|omission)\.text(\.(starts|ends)with| [=!]= | (not )?in )| in (stop|doubt|omission)\.text"
)


def lines_with(pattern):
    for path in MODULES:
        if package_of(name_of(path)) in ("harness", "scenario", "cli"):
            yield from (f"{path}: {match[0]}" for match in pattern.finditer(path.read_text()))


def test_only_its_own_methods_change_the_record_of_a_live_run():
    assert all(map(CHANGE_OF_THE_RECORD.search, ["self.collected.stops.append(stop)", "collected.faults_ns = 0"]))
    nowhere(lines_with(CHANGE_OF_THE_RECORD))


def test_the_live_run_only_records():
    live = [path for path in MODULES if is_within(name_of(path), "harness.trial.live")]
    nowhere(f"{path}: let a checker decide" for path in live if re.search(r"\b(Anomaly|Verdict)\(", path.read_text()))


def test_code_asks_for_the_kind_of_a_stop_or_doubt_and_not_for_its_text():
    assert all(map(BRANCH_ON_A_SENTENCE.search, ['"lost" in stop.text', 'doubt.text.startswith("no")']))
    nowhere(lines_with(BRANCH_ON_A_SENTENCE))


def test_every_name_in_the_tables_exists():
    named = {*MAY_IMPORT, *STANDARD_LIBRARY_ONLY, *TESTED_BY_NAME}.union(*STANDS_IN.values())
    assert named <= {name_of(path) for path in MODULES}


def test_third_party_imports_stand_where_they_may() -> None:
    def offences() -> Iterator[str]:
        for path in MODULES:
            name = name_of(path)
            for module, line in imports_of(path):
                top = package_of(module)
                if top in ("seatrial", "") or top in sys.stdlib_module_names:
                    continue
                if layer_of(name) in STANDARD_LIBRARY_ONLY:
                    yield f"{path}:{line}: {name} is standard library only"
                if name not in STANDS_IN.get(top, {name}):
                    yield f"{path}:{line}: {top} belongs in {STANDS_IN[top]}"

    nowhere(offences())


def test_server_wing_takes_time_and_chance_from_the_seams() -> None:
    def offences() -> Iterator[str]:
        for path in MODULES:
            if package_of(name_of(path)) != "server":
                continue
            for module, line in imports_of(path):
                if package_of(module) in BANNED_IN_SERVER:
                    yield f"{path}:{line}: {module} breaks replay; use env"
            for node in nodes_of(path):
                if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "open":
                    yield f"{path}:{node.lineno}: open() bypasses env.Files"
                if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
                    dotted = f"{node.value.id}.{node.attr}"
                    if dotted in {"os.urandom", "os.getpid", "os.open"}:
                        yield f"{path}:{node.lineno}: {dotted} breaks replay"

    nowhere(offences())


def test_modules_and_functions_stay_small() -> None:
    def offences() -> Iterator[str]:
        for path in MODULES:
            lines = len(path.read_text().splitlines())
            if lines > MODULE_LINES_MAX:
                yield f"{path}: {lines} lines; split it"
            for node in nodes_of(path):
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                    # The signature of a command declares its options, so only its body counts.
                    first = (
                        node.body[0].lineno
                        if name_of(path) in ("cli.parser", "cli.options.server", "cli.options.stress")
                        else node.lineno
                    )
                    length = (node.end_lineno or first) - first + 1
                    if length > FUNCTION_LINES_MAX:
                        yield f"{path}:{node.lineno}: {node.name} has {length} lines"

    nowhere(offences())


def test_every_module_says_what_it_is_for() -> None:
    def offences() -> Iterator[str]:
        for path in MODULES:
            tree = tree_of(path)
            if path.name == "__init__.py" and not tree.body:
                continue
            if not ast.get_docstring(tree):
                yield f"{path} has no docstring"
            if path.stem in BANNED_NAMES:
                yield f"{path}: a name that says nothing"

    nowhere(offences())


def test_package_init_files_hold_reexports_only() -> None:
    for path in MODULES:
        if path.name != "__init__.py" or name_of(path) == "pytest_plugin":  # pytest finds its hooks there
            continue
        for node in tree_of(path).body:
            if isinstance(node, ast.FunctionDef) and node.name == "__getattr__":  # re-exports what is slow to import
                continue
            plain = isinstance(node, ast.Import | ast.ImportFrom | ast.Assign | ast.Expr)
            plain |= isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
            assert plain, f"{path}:{node.lineno}: code in __init__"


def test_no_module_is_dead() -> None:
    """Each module is imported by another, is run by another (`python -m`), or is an entry point."""
    imported = {module for path in MODULES for module, _ in imports_of(path)}
    imported |= {match for path in MODULES for match in re.findall(r'"-m", "([\w.]+)"', path.read_text())}
    imported |= {f"seatrial.{name_of(path)}" for path in MODULES if path.parent.name == "systems"}  # loaded by name
    entry_points = {"cli.launcher", "pytest_plugin", "pytest_plugin.hooks", "simtest.search.strategies", "api"}
    for path in MODULES:
        name = name_of(path)
        if path.name in ("__init__.py", "__main__.py") or name in entry_points or is_within(name, "stress.hooks"):
            continue
        assert f"seatrial.{name}" in imported, f"{path} is imported by nobody"


def test_each_module_of_the_search_and_of_trials_has_a_test_file_of_its_name() -> None:
    """A module without any function only declares data, and needs none."""

    def functions_in(path: Path) -> list[str]:
        nodes = nodes_of(path) if path.exists() else ()
        return [node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]

    def offences() -> Iterator[str]:
        for path in MODULES:
            if not any(is_within(name_of(path), package) for package in TESTED_BY_NAME):
                continue
            tests = (ROOT / "tests" / path.relative_to(SOURCE)).with_name(f"test_{path.name}")
            has_tests = any(name.startswith("test_") for name in functions_in(tests))
            if functions_in(path) and not has_tests:
                yield f"{path} has no tests in {tests.relative_to(ROOT)}"

    nowhere(offences())


def test_names_imported_from_shared_modules_exist() -> None:
    """Many of these imports are inside functions, so a stale name would fail only when that function runs."""

    def offences() -> Iterator[str]:
        for path in MODULES:
            for node in nodes_of(path):
                module = node.module or "" if isinstance(node, ast.ImportFrom) else ""
                if module.startswith(
                    ("seatrial.inputs.", "seatrial.text.", "seatrial.lifetimes.", "seatrial.exit_status")
                ):
                    for alias in node.names:
                        if not hasattr(importlib.import_module(module), alias.name):
                            yield f"{path}:{node.lineno}: {module} has no name {alias.name}"

    nowhere(offences())


def test_no_unowned_todo() -> None:
    def offences() -> Iterator[str]:
        for path in MODULES + TESTS:
            if path == Path(__file__):
                continue
            for number, line in enumerate(path.read_text().splitlines(), 1):
                if re.search(r"\b(TODO|FIXME|XXX)\b", line) and not re.search(r"issue \d+", line):
                    yield f"{path}:{number}: a TODO without its issue"

    nowhere(offences())


def test_no_mocks_where_fakes_belong() -> None:
    def offences() -> Iterator[str]:
        for path in TESTS:
            in_scope = path.relative_to(ROOT / "tests").parts[0] in MOCK_FREE_TESTS
            if in_scope and "mock" in path.read_text():  # whoever imports it names it; parsing takes longer
                for module, line in imports_of(path):
                    if module.startswith("unittest.mock"):
                        yield f"{path}:{line}: unittest.mock is banned here"

    nowhere(offences())


def test_links_in_documents_lead_somewhere() -> None:
    def offences() -> Iterator[str]:
        for path in DOCUMENTS:
            for target in re.findall(r"\]\(([^)#\s]+)", path.read_text()):
                if not re.match(r"[a-z]+:", target) and not (path.parent / target).exists():
                    yield f"{path}: broken link {target}"

    nowhere(offences())


def test_architecture_names_every_package() -> None:
    text = (ROOT / "ARCHITECTURE.md").read_text()
    for package in MAY_IMPORT:
        assert re.search(rf"\b{package.rpartition('.')[2]}\b", text), f"ARCHITECTURE.md does not mention `{package}`"


def test_what_is_compiled_exists_and_is_named_once() -> None:
    """The build of a compiled wheel takes minutes, so that only its list is looked at here."""
    tree = ast.parse((ROOT / "hatch_build.py").read_text())
    (patterns,) = (
        ast.literal_eval(node.value)
        for node in tree.body
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "COMPILED"
    )
    files = [path for pattern in patterns for path in sorted((ROOT / "src" / "seatrial").glob(pattern))]
    assert len(set(files)) == len(files)
    assert [pattern for pattern in patterns if not [*(ROOT / "src" / "seatrial").glob(pattern)]] == []


def test_no_helper_of_the_tests_has_the_name_of_an_example():
    """Both are imported by their bare names, so whichever came first would hide the other."""
    examples = {path.name for path in (ROOT / "examples").glob("*.py")}
    helpers = {path.name for path in TESTS if "released" not in path.parts}
    assert not examples & helpers
