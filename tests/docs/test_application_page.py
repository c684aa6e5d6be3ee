"""The application of docs/guides/applications.md with the commonest mistake of all: its test finds it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests import warm

PAGE = Path(__file__).resolve().parents[2] / "docs/guides/applications.md"
COMMIT = "    if batch:\n        orders.commit(asynchronous=False)     # only what is done\n"


@pytest.mark.slow
@pytest.mark.full
def test_an_application_that_commits_before_it_has_processed_is_found(tmp_path: Path) -> None:
    files = dict(re.findall(r"```python\n# file: (\S+)\n(.*?)```", PAGE.read_text(), flags=re.DOTALL))
    assert COMMIT in files["shop.py"]
    files["shop.py"] = (
        files["shop.py"].replace(COMMIT, "").replace("    for order in batch:", f"{COMMIT}    for order in batch:")
    )
    files["test_shop.py"] += "\nimport pytest\npytestmark = pytest.mark.cluster(nodes=1)\n"
    for name, content in files.items():
        (tmp_path / name).write_text(content)
    command = [*warm.PYTEST, "-q", "-p", "no:cacheprovider", "test_shop.py"]
    done = warm.run(command, cwd=tmp_path, timeout=200)
    assert done.returncode == 1 and "CheckFailed: application: INVALID" in done.stdout, done.stdout[-3000:]
    # An order is lost only if a kill falls inside a batch. Otherwise the early commit is reported.
    symptoms = ("has no output, although the application has moved past it", "was committed before it had its output")
    assert any(symptom in done.stdout for symptom in symptoms), done.stdout[-3000:]
