"""A system declares its own edition, and an older driver may use Seatrial's newer names for its own purposes."""

import pytest

from seatrial.assumptions import Edition
from seatrial.harness.cluster.driver import options_lack
from seatrial.harness.cluster.driver_edition import edition_of
from seatrial.harness.drivers.registry import by_name
from seatrial.harness.search.draw.trials import Space
from seatrial.harness.trial.settings.prepared import Prepared

HOOK = "async def after_start(self, node): ..."
CALLS_HOOK = "async def form(self, nodes): [await self.after_start(node) for node in nodes]"


@pytest.fixture
def system(tmp_path):
    def write(*members, base="Driver"):
        imports = "from seatrial.api import Driver\nfrom seatrial.harness.drivers.etcd import EtcdDriver\n"
        (tmp_path / "d.py").write_text(f"{imports}class Store({base}):\n    " + "\n    ".join(members))
        return f"{tmp_path}/d.py:Store"

    return write


def of_file(directory, lines):
    (directory / "s.toml").write_text(f'name = "s"\ncommand = ["true"]\nports.peer = 7000\n{lines}')
    return by_name(str(directory / "s.toml"), None, {})


@pytest.mark.parametrize(("line", "edition"), [("", Edition.BASE), *((one.line, one) for one in Edition)])
def test_a_file_and_a_driver_declare_it_alike(line, edition, system, tmp_path):
    assert edition_of(of_file(tmp_path, line)) is edition
    assert edition_of(by_name(system("pass", line), None, {})) is edition


def test_a_named_system_has_the_newest_edition_and_its_subclass_has_none(system):
    assert edition_of(by_name("etcd", None, {})) is Edition.newest()
    assert edition_of(by_name(system("pass", base="EtcdDriver"), None, {})) is Edition.BASE


@pytest.mark.parametrize(("value", "advice"), [('"0.99"', "upgrade Seatrial"), ("0.7", "in quotes")])
def test_an_unknown_edition_is_the_only_error(value, advice, system, tmp_path):
    with pytest.raises(ValueError, match=advice) as caught:
        of_file(tmp_path, f"edition = {value}\nfuture_key = 1")
    assert "future_key" not in str(caught.value)
    with pytest.raises(ValueError, match=advice):
        by_name(system(f"edition = {value}"), None, {})


@pytest.mark.parametrize(
    "members",
    [
        ['edition = "enterprise"'],
        ["edition = 2021"],
        ["def edition(self): ..."],
        ["edition = property(lambda self: 1 / 0)"],
        ['edition = "0.10"', "def start(self, node): return [self.edition]"],
    ],
)
def test_a_drivers_own_edition_declares_nothing(members, system):
    assert edition_of(by_name(system(*members), None, {})) is Edition.BASE


@pytest.mark.parametrize(
    ("members", "is_hook"),
    [
        ([HOOK], True),
        (["async def after_start(self, node): await super().after_start(node)"], True),
        ([HOOK, CALLS_HOOK], True),
        ([HOOK, CALLS_HOOK, "def name(self): ..."], False),
        ([HOOK, CALLS_HOOK, 'edition = "0.7"'], True),
        (["async def after_start(self, nodes): ..."], False),
        (["def after_start(self): ..."], False),
        (["after_start = 2.5"], False),
    ],
)
def test_after_start_is_called_only_if_it_is_meant_as_the_hook(members, is_hook, system):
    assert by_name(system(*members), None, {}).implements("after_start") is is_hook


def test_a_drivers_own_methods_are_not_taken_for_settings(system):
    names = ("options_for", "survives_disk_loss", "majority_serves", "supports_deletion")
    reference = system('ports = {"peer": 7000, "http": 8000}', *(f"def {name}(self, node): ..." for name in names))
    space = Space.of({"system": reference, "environment": "local", "workloads": ("kv",), "seed": 1})
    assert "wipe" not in space.kinds
    assert options_lack(Prepared.of(space.trial(1)).driver, "membership") is None
