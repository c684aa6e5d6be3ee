"""The checks that scripts/test-arm64.sh runs in its guest."""

import argparse
import ast
import contextlib
import io
import json
import platform
import time
from pathlib import Path

from story import check_local_search, check_story, check_stress_of_c, check_stress_of_go

EXPLORE = Path(__file__).parents[1] / "harness/explore"
BUGS = next(
    ast.literal_eval(statement.value)
    for statement in ast.parse((EXPLORE / "test_explore.py").read_text()).body
    if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "BUGS"
)
STORES = {"directory-not-synced": "FilePerKey", "mapping-not-synced": "Mapped"}
STORIES = {
    "story": check_story,
    "local": check_local_search,
    "stress-c": check_stress_of_c,
    "stress-go": check_stress_of_go,
}


def seatrial(line):
    from seatrial.cli.parser import run_arguments  # The import is slow in the guest, and not every check needs it.

    with contextlib.redirect_stdout(io.StringIO()) as output:
        run_arguments([*line.split(), "--json"])
    return json.loads(output.getvalue())


def explore(bug, mode):
    store = f"{EXPLORE}/planted_store.py:{STORES.get(bug, 'Store')}"
    return seatrial(f"explore --system {store} --option bug={bug} --faults {mode} --operations 9 --jobs 1 --budget 30m")


def check(name):
    if name == "host":
        report = seatrial("doctor")
        assert report["environments"]["exact"] is None, report
        faults = report["faults"]
        assert faults["disk-full"] is faults["power-failure"] is None, faults
        assert "x86-64" in faults["clock-skew"], faults
    elif name in STORIES:
        STORIES[name]()
    elif name == "sound":
        verdict = explore("", "power")
        assert verdict["validity"] == "VALID", verdict
    else:
        mode, symptom, site = BUGS[name]
        verdict = explore(name, mode)
        found = [(one["mode"], one["symptom"], site in one["site"]["label"]) for one in verdict["findings"]]
        assert found == [(mode, symptom, True)], verdict


def checks_named(word):
    """Return the planted bugs of a fault mode, or else the word itself."""
    return [bug for bug, (mode, *_) in BUGS.items() if mode == word] or [word]


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    names = f"host, sound, {', '.join(STORIES)}, bugs or fault modes"
    parser.add_argument("checks", nargs="*", default=["host", "sound", *BUGS], help=names)
    checks = [name for word in parser.parse_args().checks for name in checks_named(word)]
    print(platform.platform())
    assert platform.machine() == "aarch64"
    for name in checks:
        began = time.monotonic()
        check(name)
        print(f"passed  {name}  {time.monotonic() - began:.0f} s")
