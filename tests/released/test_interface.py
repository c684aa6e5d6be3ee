"""What the newest release documented is still there, unless the changelog says how to upgrade.

Its archive lists the interface in api.txt, one `KIND item` a line. routes.txt is the output of control.py, and
surface.txt that of surface.py. go/ and rust/ use every public name of the two libraries. The commands of its manual
run in tests/docs/test_documented_commands.py.
"""

import ast
import enum
import inspect
import pkgutil
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests import warm
from tests.clients.toolchains import run
from tests.released.archives import NEWEST, ROOT, archive_of, build, expect, seatrial, unpack

from seatrial.cli.parser import command_line, run_arguments

ARCHIVE = archive_of(NEWEST)
API = [line.split(maxsplit=1) for line in ARCHIVE.read("api.txt").decode().splitlines()]


def listed(*kinds):
    items = [item for kind, item in API if kind in kinds]
    assert items
    return items


def words_of(text):
    return set(re.findall(r"[\w-]+(?::[A-Z]+)?", text))


def without_upgrade_row(gone):
    """Return the names whose last part is not in the code of a row of the newest upgrade table."""
    table = (ROOT / "CHANGELOG.md").read_text().partition("### Upgrading")[2].partition("\n## ")[0]
    named = set(re.findall(r"[\w-]+", " ".join(re.findall(r"`([^`]+)`", table))))
    return [name for name in gone if re.findall(r"[\w-]+", name)[-1] not in named]


@pytest.fixture
def stored(tmp_path):
    return build(unpack(NEWEST, tmp_path), "examples/raftkv")


def test_every_option_is_still_offered():
    commands = command_line().commands.items()
    offered = {f"{name} {flag}" for name, command in commands for one in command.params for flag in one.opts}
    assert without_upgrade_row(["run --no-such-option"])
    assert without_upgrade_row(set(listed("option")) - offered) == []


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["system", "fault", "workload", "checker", "environment"])
def test_every_name_is_still_listed(kind, capsys):
    assert run_arguments(["list", f"{kind}s", "--json"]) == 0
    assert without_upgrade_row(set(listed(kind)) - words_of(capsys.readouterr().out)) == []


def lost_parts(item):
    """Return the name in a line of api.txt if it is gone, or else its parameters that are gone or out of order."""
    name, _, parameters = item.partition(" ")
    try:
        value = pkgutil.resolve_name(name)
    except (AttributeError, ImportError):
        owner, _, member = name.rpartition(".")
        if ":" not in owner:
            return [name]
        if lost_parts(owner):
            return [owner]
        classes = pkgutil.resolve_name(owner).__mro__
        return [] if any(member in inspect.get_annotations(each) for each in classes) else [name]
    if not (before := re.findall(r"\w+", parameters)) or isinstance(value, enum.EnumType):
        return []
    now = [parameter for parameter in inspect.signature(value).parameters if parameter in before]
    kept = [parameter for parameter in before if parameter in now]
    return [f"{name} {one}" for one in before if one not in now or now.index(one) != kept.index(one)]


@pytest.mark.slow
def test_every_public_name_keeps_its_members_and_parameters():
    assert lost_parts("seatrial.api:Node.no_such_member") and lost_parts("seatrial.api:Address (port,host)")
    assert without_upgrade_row({part for item in listed("exported", "member") for part in lost_parts(item)}) == []


@pytest.mark.slow
@pytest.mark.external
def test_each_import_that_the_pages_and_examples_show_works():
    texts = {name: ARCHIVE.read(name).decode() for name in ARCHIVE.namelist() if name.endswith((".md", ".py"))}
    pages = "\n".join(text for name, text in texts.items() if name.endswith(".md"))
    blocks = [block for block in re.findall(r"```python\n(.*?)```", pages, flags=re.DOTALL) if "import " in block]
    sources = [*blocks, *(text for name, text in texts.items() if re.fullmatch(r"examples/[^/]+\.py", name))]
    imports = [node for source in sources for node in ast.walk(ast.parse(source)) if isinstance(node, ast.ImportFrom)]
    shown = {(node.module, name.name) for node in imports for name in node.names if "seatrial" in str(node.module)}
    assert len(shown) > 10
    gone = []
    for module, name in shown:
        try:
            exec(f"from {module} import {name}")
        except ModuleNotFoundError as error:
            gone.append(error.name)
        except ImportError:
            gone.append(f"{module}.{name}")
    assert without_upgrade_row(gone) == []


@pytest.mark.slow
@pytest.mark.full
class TestCommands:
    def test_each_short_option_and_each_key_of_a_schema_is_still_there(self, stored):
        now = subprocess.check_output([sys.executable, "surface.py"], cwd=stored, text=True, timeout=300)
        assert without_upgrade_row(set((stored / "surface.txt").read_text().splitlines()) - set(now.splitlines())) == []

    def test_the_pytest_plugin_keeps_its_options_marks_and_fixtures(self, tmp_path):
        for kind, flag in (("option", "--help"), ("mark", "--markers"), ("fixture", "--fixtures")):
            output = warm.run([*warm.PYTEST, flag], cwd=tmp_path, timeout=110).stdout
            assert without_upgrade_row(set(listed(f"pytest-{kind}")) - set(re.findall(r"[\w-]+", output))) == []

    def test_each_route_of_the_control_api_has_its_status_and_its_keys(self, stored):
        command = [sys.executable, "control.py", Path(sys.executable).with_name("seatrial"), "examples/raftkv.toml"]
        subprocess.run([*command, "again.txt"], cwd=stored, check=True, timeout=300)
        assert_same_routes(stored)

    def test_each_route_of_a_kafka_cluster_has_its_status_and_its_keys(self, tmp_path):
        """Only this archive has a script for the routes of topics."""
        stored = unpack("9601cd7e", tmp_path)
        up = ("up", "--topic", "orders", "--control", "127.0.0.1:0")
        status, output = seatrial(stored, *up, "--", sys.executable, "control.py", "again.txt")
        assert status == 0, output
        assert_same_routes(stored)

    @pytest.mark.external
    @pytest.mark.parametrize("library", ["released", "current"])
    @pytest.mark.parametrize(("language", "command"), [("go", "go test"), ("rust", "cargo test")], ids=["go", "rust"])
    def test_the_stored_tests_pass_with_either_copy_of_the_library(self, stored, language, command, library):
        project, copy = stored / language, f"third_party/seatrial-{language}"
        if library == "released":
            shutil.copytree(stored / copy, project / copy)
        else:
            expect(project, 0, f"library {language}")
        run(language, command, project, STORE=str(stored / "examples/raftkv.toml"))


def assert_same_routes(stored):
    """Compare what control.py has written to again.txt with what it wrote for the release."""

    def responses(name):
        lines = (line.removesuffix(")").split(" (") for line in (stored / name).read_text().splitlines())
        return [(route, set(keys.split(",")) - {""}) for route, keys in lines]

    for (route, keys), (route_now, keys_now) in zip(responses("routes.txt"), responses("again.txt"), strict=True):
        assert (route_now, keys - keys_now) == (route, set())
