"""The assumptions under which a check is sound.

Invariant: a check is made only if its assumption is declared or observed. Otherwise the run lists it as not tested.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass
from typing import Final

ENDLESS_S: Final = 600.0  # A request or a stop that takes this long never ends. Only virtual time affords the wait.


@dataclass(frozen=True, slots=True, kw_only=True)
class Assumption:
    """A property that only some sound systems have.

    Attributes:
        otherwise: The reason to give if it does not hold, as a clause that can follow "because".
        advice: How the user declares it.
        declared: Whether the system's description affirms or denies it. With None, `observed` decides.
        observed: Returns whether this run has shown the property.
    """

    statement: str
    otherwise: str
    advice: str = ""
    declared: bool | None = None
    observed: Callable[[], bool] = lambda: False

    @property
    def holds(self) -> bool:
        return self.observed() if self.declared is None else self.declared


@dataclass(frozen=True, slots=True)
class Check:
    """Something that a run may test, with its assumption.

    Attributes:
        summary: A noun phrase, such as "one leader per term".
        anomalies: The names of the anomalies that it reports. Without any, it is all that its checker does.
        switch: How the user switches it off, as `how_to_set` words it. Each of its findings says so.
    """

    summary: str
    assumes: Assumption
    anomalies: Collection[str] = ()
    _: KW_ONLY
    switch: str = ""

    def obstacle(self) -> str:
        """Return the check and the reason why its assumption does not hold, or "" if it holds."""
        reason = self.reason_against()
        return reason and f"{self.summary}, because {reason}"

    def reason_against(self) -> str:
        """Return only the reason of `obstacle`."""
        assumption = self.assumes
        if assumption.holds:
            return ""
        return f"{assumption.otherwise} ({assumption.advice})" if assumption.advice else assumption.otherwise


def how_to_set(key: str, value: str) -> str:
    """Return the advice to set a key, with or without a system file. `value` is written as in TOML."""
    return f"set {key} = {value}, or pass --option {shlex.quote(f'{key}={value}')}"


def given_by(statement: str) -> Assumption:
    """Return an assumption that the user has declared by supplying the check's input, such as a field of the status."""
    return Assumption(statement=statement, otherwise="its input is missing", declared=True)
