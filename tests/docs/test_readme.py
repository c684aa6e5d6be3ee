"""The README's excerpt of a system file. `make demo` runs its commands."""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_each_line_of_the_system_file_is_that_of_the_example():
    (block,) = re.findall(r"```toml\n(.*?)```", (ROOT / "README.md").read_text(), flags=re.DOTALL)
    example = tomllib.loads((ROOT / "examples/raft/raftkv.toml").read_text())
    for key, shown in tomllib.loads(block).items():
        assert shown.items() <= example[key].items() if isinstance(shown, dict) else shown == example[key]
