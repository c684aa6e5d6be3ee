"""A directory with a test file of its own, and a pytest of its own run there."""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
from tests import warm

# pytester gives each pytest a new home; the C shim is not to be compiled anew in each.
CACHE = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
ETCD = Path("/usr/local/bin/etcd")
PLAIN = ("-p", "no:asyncio", "-p", "no:anyio", "-p", "no:cacheprovider")
OF_THIS_PYTEST = ("PYTEST_", "COV")  # prefixes of environment variables
# Both cases pass only if each gets a cluster of its own.
SCOPED = """
import pytest

@pytest.mark.cluster(scope="session", nodes=1)
@pytest.mark.parametrize("n", [1, 2])
async def test_finds_nothing(cluster, n):
    assert await cluster.kv.get("x") is None
    await cluster.kv.put("x", n)
"""

RunTests = Callable[..., pytest.RunResult]


@pytest.fixture
def run_tests(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory
) -> RunTests:
    """Write a test file, and run pytest on it with these arguments in a process of its own."""
    monkeypatch.setenv("XDG_CACHE_HOME", CACHE)
    for name in [name for name in os.environ if name.startswith(OF_THIS_PYTEST)]:
        monkeypatch.delenv(name)

    def run(source: str, *arguments: str, plain: bool = True) -> pytest.RunResult:
        if source:
            pytester.makepyfile(test_it=source)
        return _pytest(tmp_path_factory, *(PLAIN if plain else ()), *arguments)

    return run


def _pytest(temporary: pytest.TempPathFactory, *arguments: str, **settings: Any) -> pytest.RunResult:
    command = [*warm.PYTEST, f"--basetemp={temporary.mktemp('runpytest')}", *arguments]
    done = warm.run(command, timeout=500, **settings)
    print(done.stdout, done.stderr)
    return pytest.RunResult(done.returncode, done.stdout.splitlines(), done.stderr.splitlines(), duration=0)


class Suite:
    """Test files, by module name, that several tests examine after one run. Starting the simulator takes seconds."""

    def __init__(self, temporary: pytest.TempPathFactory, **sources: str) -> None:
        self._temporary = temporary
        self._directory = temporary.mktemp("suite")
        for module, source in sources.items():
            (self._directory / f"{module}.py").write_text(source)

    def run(self, *arguments: str) -> SuiteResult:
        env = {name: value for name, value in os.environ.items() if not name.startswith(OF_THIS_PYTEST)}
        options = [*PLAIN, "-rfEps", "--junitxml=report.xml", *arguments]
        result = _pytest(self._temporary, *options, cwd=self._directory, env=env)
        return SuiteResult(result.stdout, properties_in(self._directory / "report.xml"))


@dataclass(frozen=True)
class SuiteResult:
    stdout: pytest.LineMatcher
    properties: dict[str, dict[str, str]]

    def outcomes(self, module: str) -> Counter[str]:
        """Count the module's tests by the word that begins their line of the summary, such as PASSED."""
        return Counter(re.findall(rf"^([A-Z]+) (?:\[\d+\] )?{module}\.py\b", self.stdout.str(), flags=re.MULTILINE))

    def failure(self, test: str) -> pytest.LineMatcher:
        """Return the part of the output that reports the failure of this test."""
        found = re.search(rf"^_+ {test} _+$(.*?)^(_+|=+) \w", self.stdout.str(), flags=re.MULTILINE | re.DOTALL)
        assert found, f"{test} did not fail:\n{self.stdout}"
        return pytest.LineMatcher(found[1].splitlines())


def properties_in(path: Path) -> dict[str, dict[str, str]]:
    """Of a JUnit file, each test's properties."""
    return {
        case.attrib["name"]: {p.attrib["name"]: p.attrib["value"] for p in case.iter("property")}
        for case in ElementTree.parse(path).getroot().iter("testcase")
    }


def line_after(result: pytest.RunResult, beginning: str) -> str:
    """The rest of the first line of the output that begins so."""
    found = re.search(rf"^{re.escape(beginning)}(.*)$", result.stdout.str(), re.MULTILINE)
    assert found is not None, f"no line begins with {beginning!r} in:\n{result.stdout.str()}"
    return found[1].strip()
