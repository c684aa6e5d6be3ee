"""Plant one-line bugs in the modules that decide a verdict, and print those that the quick tests do not detect.

    python scripts/mutation.py [PART_OF_A_PATH...]

tests/mutation.toml names the modules and their tests. Cosmic Ray generates the mutants. Of the replacements at one
place, a seeded choice keeps one. A mutant exists only in the memory of a forked process, so the checkout never changes.
"""

import ast
import gc
import importlib
import os
import random
import signal
import sys
import time
import tomllib
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, count, pairwise
from multiprocessing.sharedctypes import RawValue
from pathlib import Path
from types import CodeType, FunctionType

import parso
import pytest
from _pytest.runner import runtestprotocol
from cosmic_ray.ast import ast_nodes
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names

ROOT = Path(__file__).resolve().parents[1]
SCORE_MIN = 0.9
ORIGINAL_S_MAX = 600
# The first two break a module too plainly. The others change nothing for enumerations and small numbers.
OMITTED = ("RemoveDecorator", "ExceptionReplacer", "NoOp", "_Is_Eq", "_Eq_Is", "_IsNot_NotEq", "_NotEq_IsNot")
PYTEST = ["-qq", "--tb=no", "-m", "not slow and not external"]


def mutants(source: str) -> Iterator[tuple[int, str]]:
    """Yield the line number and the source of each mutant. Annotations and module-level settings are not mutated."""
    nodes = list(ast_nodes(parso.parse(source)))
    choices = defaultdict(list)
    for name in sorted(operator_names()):
        if name.endswith(OMITTED) or get_operator(name).arguments():
            continue
        operator = get_operator(name)()
        occurrences = count()
        for node in nodes:
            for place in operator.mutation_positions(node):
                occurrence = next(occurrences)
                if is_executed(node):
                    choices[place].append((operator, occurrence))
    rng = random.Random(0)
    for ((line, _), _), some in sorted(choices.items()):
        mutant = mutate_code(source, *rng.choice(some))
        try:
            ast.parse(mutant)
        except SyntaxError:  # For example, `{**a}` has become `{//a}`.
            continue
        yield line, mutant


def is_executed(node: parso.tree.NodeOrLeaf) -> bool:
    """Return whether a node is in the body of a function, and not in an annotation."""
    function = node.search_ancestor("funcdef")
    assignment = node.search_ancestor("annassign")
    if assignment is not None and node.start_pos < assignment.children[1].end_pos:
        return False
    return function is not None and node.start_pos >= function.children[-1].start_pos


def code_objects(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from code_objects(constant)


def plant(source: str, path: Path, functions: list[FunctionType]) -> None:
    """Give the functions of an imported module the code that they have in `source`."""
    compiled = code_objects(compile(source, path, "exec"))
    by_place = {(code.co_qualname, code.co_firstlineno): code for code in compiled}
    for function in functions:
        function.__code__ = by_place[function.__code__.co_qualname, function.__code__.co_firstlineno]


def first_failure(tests: list[pytest.Item], limit_s: float, prepare: Callable[[], None]) -> pytest.Item | None:
    """Run the tests in a forked process, and return the first that fails or exceeds the limit."""
    running = RawValue("i", -1)
    if pid := os.fork():
        _, status = os.waitpid(pid, 0)
        assert running.value >= 0, "the mutant could not be planted"
        return tests[running.value] if status else None
    try:
        prepare()
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, limit_s)
        for number, (test, following) in enumerate(pairwise([*tests, None])):
            running.value = number
            if any(report.failed for report in runtestprotocol(test, log=False, nextitem=following)):
                os._exit(1)
        os._exit(0)
    finally:
        os._exit(1)


def detections(file: str, tests: list[pytest.Item]) -> Iterator[bool]:
    """Yield whether the tests detect each mutant of a module, and print the survivors."""
    module = importlib.import_module("seatrial." + file.removesuffix(".py").replace("/", "."))
    path = Path(module.__file__)
    gc.unfreeze()
    functions = [one for one in gc.get_objects() if type(one) is FunctionType and one.__code__.co_filename == str(path)]
    gc.freeze()
    began = time.monotonic()
    if not tests or first_failure(tests, ORIGINAL_S_MAX, partial(plant, path.read_text(), path, functions)):
        pytest.exit(f"{file} has no quick tests, or they fail without any mutation")
    limit_s = 10 + 5 * (time.monotonic() - began)
    for line, source in mutants(path.read_text()):
        if failed := first_failure(tests, limit_s, partial(plant, source, path, functions)):
            tests.insert(0, tests.pop(tests.index(failed)))  # It is likely to detect the next mutant too.
        else:
            print(f"survived {file}:{line}: {source.splitlines()[line - 1].strip()}", flush=True)
        yield failed is not None


class Campaign:
    """A pytest plugin that runs the collected tests once for each mutant."""

    def __init__(self, modules: dict[str, list[str]]) -> None:
        self.modules = modules
        self.results: list[bool] = []

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        for file, prefixes in self.modules.items():
            tests = [item for item in session.items if item.nodeid.startswith(tuple(prefixes))]
            detected = list(detections(file, tests))
            print(f"{file}: {sum(detected)} of {len(detected)} detected", flush=True)
            self.results += detected
        return True


def main(parts: list[str]) -> int:
    os.chdir(ROOT)
    listed = tomllib.loads(Path("tests/mutation.toml").read_text())
    modules = {file: listed[file] for file in listed for part in parts or [""] if part in file}
    if not modules:
        sys.exit(f"no module in tests/mutation.toml matches {' '.join(parts)}")
    campaign = Campaign(modules)
    if status := pytest.main([*PYTEST, *sorted(set(chain(*modules.values())))], plugins=[campaign]):
        return status
    score = sum(campaign.results) / len(campaign.results)
    print(f"{score:.1%} of {len(campaign.results)} mutants were detected; the minimum is {SCORE_MIN:.0%}")
    return int(score < SCORE_MIN)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
