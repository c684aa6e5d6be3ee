"""The assumptions under which a check is sound, and the edition from which it applies.

Invariant: a check is made only if its assumption is declared or observed. Otherwise the run lists it as not tested.
A check of a later edition than the system's sends no request and fails nothing.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection
from dataclasses import KW_ONLY, dataclass
from enum import StrEnum
from typing import Final


class Edition(StrEnum):
    """A set of checks, requests and hooks that a system has agreed to. Each includes those before it."""

    BASE = "0.6"  # for a system that declares none; proof of harm belongs here, even if its check is new
    V0_7 = "0.7"
    V0_8 = "0.8"
    V0_9 = "0.9"

    @classmethod
    def newest(cls) -> Edition:
        return list(cls)[-1]

    @classmethod
    def parse(cls, value: object) -> Edition:
        """Return the edition that a user has written. Raises ValueError."""
        if not isinstance(value, str):
            raise ValueError(f"edition must be text in quotes, as in {cls.newest().line}, not {value!r:.40}")
        if value not in list(cls):
            raise ValueError(
                f"this release of Seatrial does not know the edition {value!r:.40}; "
                f"upgrade Seatrial, or write {cls.newest().line}"
            )
        return cls(value)

    @property
    def line(self) -> str:
        """The line that declares it, in a system file or in a driver's class."""
        return f'edition = "{self}"'

    def includes(self, other: Edition) -> bool:
        editions = list(Edition)
        return editions.index(self) >= editions.index(other)


# Advice names the newest edition, whichever one a check needs, so that one edit enables every check.
ADD_EDITION: Final = f"add {Edition.newest().line} to the system's file or driver"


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
        edition: The first edition in which it sends its requests and can fail a run.
        switch: How the user switches it off, such as "set majority_serves = false". Each of its findings says so.
    """

    summary: str
    assumes: Assumption
    anomalies: Collection[str] = ()
    _: KW_ONLY
    edition: Edition = Edition.BASE
    switch: str = ""

    def applies_in(self, edition: Edition) -> bool:
        return True

    def obstacle(self, edition: object = None) -> str:
        """Return the check and the reason why its assumption does not hold, or "" if it holds."""
        reason = self.reason_against()
        return reason and f"{self.summary}, because {reason}"

    def reason_against(self, edition: object = None) -> str:
        """Return only the reason of `obstacle`."""
        assumption = self.assumes
        if assumption.holds:
            return ""
        return f"{assumption.otherwise} ({assumption.advice})" if assumption.advice else assumption.otherwise

    def objection(self) -> str:
        return self.obstacle()


def how_to_set(key: str, value: str) -> str:
    """Return the advice to set a key, with or without a system file. `value` is written as in TOML."""
    return f"set {key} = {value}, or pass --option {shlex.quote(f'{key}={value}')}"


def given_by(statement: str) -> Assumption:
    """Return an assumption that the user has declared by supplying the check's input, such as a field of the status."""
    return Assumption(statement=statement, otherwise="its input is missing", declared=True)
