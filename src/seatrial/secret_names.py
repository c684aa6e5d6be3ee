"""Recognizes the names of variables, fields and parameters that suggest a secret."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

SECRET_NAME: Final = re.compile(
    r"passw|passphrase|\b(?:pass|pwd|sig|auth)\b|secret(?!ar[iy])|credential|authoriz|cookie|signature|jwt"
    r"|_(?:pass|pwd)\b|(?-i:[a-z](?:Pass|Pwd)|[A-Z]_(?:KEY|PAT|AUTH|DSN))\b"
    r"|(?:api|access|private|licen[cs]e|signing|encryption|master)[_-]?key"
    r"|(?<!page)(?<!page[_-])(?<!next)(?<!next[_-])(?<!continuation)(?<!continuation[_-])"
    r"(?!(?<=max[_-])tokens|(?<=max)tokens|(?<=separator)tokens|(?<=separator[_-])tokens)token(?!i[sz](?:er|ation))",
    re.IGNORECASE,
)
LENGTH_MIN: Final = 6  # A shorter value, such as "true", also occurs as ordinary data.
_SECRET_VARIABLE: Final = re.compile(r"(?:^|_)(?:KEY|PASS|PAT|AUTH|DSN)(?:_|$)", re.IGNORECASE)
_PASSWORD_IN_URL: Final = re.compile(r"://[^\s/:@]*:([^\s/]+)@")


def is_secret_variable(name: str) -> bool:
    return name != "PWD" and bool(SECRET_NAME.search(name) or _SECRET_VARIABLE.search(name))


def secrets_in(variables: Mapping[str, str]) -> set[str]:
    """Return the values of the variables whose names suggest a secret, and the passwords in the URLs of all."""
    values = {value.strip() for name, value in variables.items() if is_secret_variable(name)}
    values |= {unquote(found) for value in variables.values() for found in _PASSWORD_IN_URL.findall(value)}
    return {value for value in values if len(value) >= LENGTH_MIN}
