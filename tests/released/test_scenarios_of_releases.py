"""The scenario tests of each release pass unchanged. They come from the git history.

A file counts if it imports only public modules of Seatrial. A directory that did not change between two releases is run
once.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from tests.released.history import check_out

ROOT = Path(__file__).parents[2]
RELEASES = sorted(archive.stem for archive in Path(__file__).parent.glob("*.zip"))
DIRECTORIES = ("tests/scenarios", "tests/server/scenarios", "tests/scenario_api", "tests/scenario/api")
PUBLIC = re.compile(r"seatrial(\.(api|env|scenario|sim))?")
DEADLINE_S = 900
# The tests that expect a wrong result, which a later release corrected.
CORRECTED = {
    # A fetch that fails has no high watermark, as in Kafka (commit 7baf2a87).
    ("2e84b85", "tests/scenarios/test_follower_reads.py"): [
        "test_uncommitted_data_is_not_at_a_follower_that_is_cut_off"
    ],
}
# The tests that expect a wording which release 10572d9d changed, as it may. Its own versions of these tests do run.
REWORDED = {
    (release, file): [test]
    for release in ("2e84b85", "aaf3af6")
    for file, test in {
        "tests/scenarios/test_bootstrap.py": "test_a_peer_list_that_makes_no_sense_is_refused_with_an_example[1@",
        "tests/scenarios/test_network_layer.py": "test_nodes_of_two_transports_do_not_meet_and_say_why",
    }.items()
}


def git(*arguments):
    """Return the output of git, which is empty if the checkout has no history."""
    try:
        return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True).stdout
    except FileNotFoundError:
        return b""


def public_tests(release):
    """Return the test files of a release that use Seatrial, and only its public modules."""
    imports = git("grep", "-oE", r"^ *(from|import) seatrial[a-z_.]*", release, "--", *DIRECTORIES).decode()
    modules = {}
    for line in imports.splitlines():
        _, file, statement = line.split(":")
        modules.setdefault(file, []).append(statement.split()[1])
    tests = {file: names for file, names in modules.items() if Path(file).name.startswith("test_")}
    return [file for file, names in tests.items() if all(map(PUBLIC.fullmatch, names))]


def distinct_tests():
    seen = set()
    for release in RELEASES:
        listing = git("ls-tree", "-d", release, "--", *DIRECTORIES).decode().splitlines()
        trees = {line.split()[3]: line.split()[2] for line in listing}
        for file in public_tests(release):
            content = (trees[str(Path(file).parent)], Path(file).name)
            if content not in seen:
                seen.add(content)
                yield pytest.param(release, file, id=f"{release}/{file}")


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(DEADLINE_S + 30)
@pytest.mark.parametrize(("release", "file"), list(distinct_tests()))
def test_the_scenarios_pass_unchanged(release, file, tmp_path):
    check_out(release, ["pyproject.toml", "scripts", str(Path(file).parent)], tmp_path)
    command = [sys.executable, "-m", "pytest", "-q", file]
    command += [f"--deselect={file}::{name}" for name in (CORRECTED | REWORDED).get((release, file), ())]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]
    assert " passed" in done.stdout, done.stdout
