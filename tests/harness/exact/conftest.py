import shutil
import subprocess
from pathlib import Path

import pytest

from seatrial.harness.cluster.errors import CannotRunHere
from seatrial.harness.exact.build import built
from seatrial.harness.exact.execution import Settings, execute

PROGRAMS = Path(__file__).with_name("programs")


@pytest.fixture(scope="session")
def engine():
    """The engine as users get it. Tests are skipped only if the host cannot run it."""
    try:
        path = built()
    except CannotRunHere as reason:
        if "failed:" in str(reason):
            raise
        pytest.skip(str(reason))
    failure = execute(["/bin/true"], Settings(seed=0), engine=path).failure
    if "user namespaces" in failure:
        pytest.skip(failure)
    return path


@pytest.fixture(scope="session")
def conformance(engine, tmp_path_factory):
    program = tmp_path_factory.mktemp("programs") / "conformance"
    compiler = shutil.which("cc") or shutil.which("gcc") or shutil.which("clang")
    subprocess.run([compiler, "-O1", "-pthread", "-o", program, PROGRAMS / "conformance.c", "-lrt"], check=True)
    return str(program)
