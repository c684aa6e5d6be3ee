import json
import os
import subprocess

import pytest
from tests import warm


class Project:
    """A directory in which commands run."""

    def __init__(self, root):
        self.root = root

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def compile(self, source, *flags):
        self.write("test.c", source)
        subprocess.run(["cc", "-g", "-pthread", *flags, "-o", "test", "test.c"], cwd=self.root, check=True, timeout=120)

    def seatrial(self, *arguments, **variables):
        return warm.run([*warm.SEATRIAL, *arguments], cwd=self.root, env=os.environ | variables, timeout=500)

    def result(self, *arguments, **variables):
        """Return the JSON of a command, after checking that its exit status agrees."""
        done = self.seatrial(arguments[0], "--json", *arguments[1:], **variables)
        result = json.loads(done.stdout)
        assert done.returncode == ["VALID", "INVALID", "UNKNOWN"].index(result["validity"]), done
        return result

    def stress(self, *command, runs=3, options=(), **variables):
        return self.result("stress", "--seed=1", "--jobs=1", f"--runs={runs}", *options, "--", *command, **variables)


@pytest.fixture
def project(tmp_path, engine):
    (tmp_path / "a project").mkdir()
    return Project(tmp_path / "a project")
