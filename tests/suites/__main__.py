"""Run suites of tests/suites.toml, and record each test's CPU time in .venv/times/NAME.tsv."""

import argparse
import fnmatch
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

from tests.suites import table
from tests.suites.cpu_clock import CpuClock

TIMES = table.ROOT / ".venv/times"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "seatrial"
CI_SUITE = table.Suite(sources=[], cpu_s=600)


def environment():
    """Return the variables with which the tests find what .ci/install has installed."""
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    # Thousands of nodes start `python3`. A version manager's wrapper would take longer than the interpreter.
    variables["PATH"] = f"{sys.base_prefix}/bin:{os.environ['PATH']}:{CACHE}/tools/bin"
    interpreters = [str(program.with_name("python")) for program in sorted(CACHE.glob("python3.*/bin/seatrial"))]
    if interpreters:
        variables.setdefault("SEATRIAL_TEST_PYTHONS", ":".join(interpreters))
    return variables


def passes(command):
    """Run a shell command. Ctrl-C reaches it too, and it gets the time to stop its nodes."""
    with subprocess.Popen(command, shell=True, cwd=table.ROOT, env=environment()) as process:
        try:
            return process.wait() == 0
        except KeyboardInterrupt:
            process.wait(timeout=120)
            sys.exit(128 + signal.SIGINT)


def tests_pass(name, suite, arguments):
    files = [f"tests/{file}" for file in table.files_of(table.selection_of(name))]
    if not files:
        return True
    times = TIMES / f"{name}.tsv"
    times.parent.mkdir(parents=True, exist_ok=True)
    times.write_text("cpu_s\twall_s\ttest\n")
    options = ["-q", "-n", str(suite.workers), "--dist", "worksteal"]
    options += ["-p", "tests.suites.plugin", f"--suite={name}", f"--times={times}"]
    if name == table.CI:
        options += ["-m", "full or external"]  # `make test` has run the others.
    return passes("exec " + shlex.join([sys.executable, "-m", "pytest", *options, *arguments, *files]))


def run_suite(name, suite, arguments, clock):
    """Return whether the suite passed, and a line with its cost. Speed depends on the host, so it fails nothing."""
    print(f"== {name}", flush=True)
    if not all(map(passes, suite.prepare)):
        return False, f"FAILED  {name}: its programs could not be fetched"
    cpu_before, began = clock.seconds(), time.monotonic()
    outcomes = [tests_pass(name, suite, arguments), *map(passes, suite.commands)]
    cpu_s, wall_s = clock.seconds() - cpu_before, time.monotonic() - began
    status = "passed" if all(outcomes) else "FAILED"
    relation = "OVER" if cpu_s > suite.cpu_s else "within"
    return all(outcomes), f"{status}  {name}: {wall_s:.0f} s, {cpu_s:.0f} CPU s, {relation} its budget of {suite.cpu_s}"


def run_suites(suites, arguments):
    clock = CpuClock()
    results = [run_suite(name, suite, arguments, clock) for name, suite in suites.items()]
    for _, line in results:
        print(line)
    if not clock.is_complete:
        print("The CPU times omit daemons and forks of templates, because this host denies perf_event_open.")
    return 0 if all(has_passed for has_passed, _ in results) else 1


def suites_named(patterns, suites):
    chosen = {}
    for pattern in patterns:
        if pattern == table.CI:
            chosen[pattern] = CI_SUITE
        elif names := fnmatch.filter(suites, pattern):
            chosen |= {name: suites[name] for name in names}
        else:
            sys.exit(f"there is no suite {pattern}; choose from {', '.join(suites)} or {table.CI}")
    return chosen


def suites_changed_since(commit, suites):
    command = ["git", "diff", "--name-only", "--no-renames", "--end-of-options", commit, "--"]
    changed = subprocess.run(command, cwd=table.ROOT, stdout=subprocess.PIPE, text=True, timeout=60)
    if changed.returncode:
        sys.exit(changed.returncode)
    affected = set()
    for path in changed.stdout.splitlines():
        affected |= table.suites_for_file(path, suites)
    return [name for name in suites if name in affected]


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    listing = commands.add_parser("list", help="print the names of the suites")
    listing.add_argument("since", nargs="?", help="print only the suites of the files that differ from this commit")
    running = commands.add_parser("run", help="run suites")
    running.add_argument("names", type=str.split, help="names or shell patterns, separated by spaces")
    running.add_argument("arguments", nargs=argparse.REMAINDER, help="arguments for pytest")
    options, suites = parser.parse_args(), table.read_suites()
    if options.command == "list":
        for name in suites_changed_since(options.since, suites) if options.since else suites:
            print(name)
        return 0
    if not options.names:
        parser.error("name a suite, as in `make suite NAME=engine`; `make suites` lists them")
    return run_suites(suites_named(options.names, suites), options.arguments)


if __name__ == "__main__":
    sys.exit(main())
