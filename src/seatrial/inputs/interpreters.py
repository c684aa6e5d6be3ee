"""The names of the programs that only run the code which a user's command passes to them."""

from __future__ import annotations

import re
from typing import Final

INTERPRETER: Final = re.compile(r"(python|pypy)[\d.]*|(ba|da|k|z)?sh|node|ruby|perl|java|uv|poetry|npx|deno|bun")
