"""Stresses projects with the real runners of Node.js. SEATRIAL_TEST_NODE_MODULES has Jest and Vitest."""

import json
import os
from pathlib import Path

import pytest
from tests.stress.test_tools import needs

from seatrial.cache import cache_directory

pytestmark = pytest.mark.external

MODULES = Path(os.environ.get("SEATRIAL_TEST_NODE_MODULES", cache_directory() / "node/node_modules"))
IMPORTS = {
    "node --test": "const { describe, test } = require('node:test');",
    "jest": "",
    "vitest --globals": "",
}
TESTS = """
describe('lock', () => {
  test('opens', () => {});
  test.skip('later', () => {});
  test('closes', async () => { throw new Error('still open'); });
});
"""


@pytest.mark.parametrize("runner", IMPORTS)
def test_each_file_is_a_unit_and_each_test_is_named(project, runner):
    needs("npm")
    if not runner.startswith("node"):
        if not MODULES.is_dir():
            pytest.skip("Jest and Vitest are not installed")
        (project.root / "node_modules").symlink_to(MODULES)
    project.write("package.json", json.dumps({"scripts": {"pretest": "mv b.txt 'b (1).test.js'", "test": runner}}))
    project.write("a.test.js", IMPORTS[runner] + TESTS)
    project.write("b.txt", IMPORTS[runner] + "test('built', () => {});")
    result = project.stress("npm", "test", runs=1)
    assert {case["name"]: case["reported_tests"] for case in result["cases"]} == {
        "a.test.js": {"lock > opens": "passed", "lock > later": "skipped", "lock > closes": "failed"},
        "b (1).test.js": {"built": "passed"},
    }
    (finding,) = result["findings"]
    assert (finding["test"], finding["message"]) == ("lock > closes", "a.test.js:5: Error: still open")


def test_a_test_that_hangs_is_named(project):
    needs("node")
    hang = "test('waits', () => new Promise(() => require('node:net').createServer().listen(0)));"
    project.write("a.test.js", IMPORTS["node --test"] + "test('first', () => {});" + hang)
    result = project.stress("node", "--test", runs=1)
    assert [(one["test"], one["symptom"]) for one in result["findings"] + result["doubted"]] == [("waits", "deadlock")]
