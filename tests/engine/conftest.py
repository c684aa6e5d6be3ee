import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.engine import short_races

from seatrial.engine.blocks.cache import disassembling, table_directory
from seatrial.engine.control import Request
from seatrial.engine.execution import Settings, execute
from seatrial.harness.environments.exact.surroundings import shares

PROGRAMS = Path(__file__).with_name("programs")


@pytest.fixture(scope="session")
def conformance(engine, tmp_path_factory):
    program = tmp_path_factory.mktemp("programs") / "conformance"
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    subprocess.run([compiler, "-O1", "-pthread", "-o", program, PROGRAMS / "conformance.c", "-lrt"], check=True)
    return str(program)


@pytest.fixture(scope="session")
def as_node(engine, tmp_path_factory):
    """A function that runs a command as a node, with breakpoints, and returns the execution and its output."""
    starter = tmp_path_factory.mktemp("programs") / "as_node"
    numbers = [f"-D{request.name}={request.value}" for request in Request]
    subprocess.run(["cc", *numbers, "-o", starter, PROGRAMS / "as_node.c"], check=True)

    def run(*command, preempt=True, stacks=False, mode="", seed=1, engine=engine, failure="", **more):
        mode = mode or ("stacks" if stacks else "preempt" if preempt else "watch")
        arguments = list(map(str, [starter, table_directory(), mode, *command]))
        lines = []
        with disassembling() as channel:
            environment = {"PATH": "/usr/bin:/bin"}
            settings = Settings(
                seed=seed, shares=shares(arguments), environment=environment, disassembler=channel, **more
            )
            execution = execute(arguments, settings, output=lines.append, engine=engine)
        assert execution.failure == failure
        return execution, b"".join(lines).decode()

    return run


@pytest.fixture(scope="session")
def races(engine, tmp_path_factory):
    return short_races.build(tmp_path_factory.mktemp("races"))


@pytest.fixture(scope="session")
def python(engine):
    return [sys.executable, "-I", "-S"]
