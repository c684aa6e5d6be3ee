"""The assumptions under which a check is sound.

Invariant: a check is made only if its assumption is declared or observed. Otherwise the run lists it as not tested.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass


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
    """

    summary: str
    assumes: Assumption
    anomalies: Collection[str] = ()

    def objection(self) -> str:
        """Return the check and the reason why it may not be made, or "" if it may."""
        assumption = self.assumes
        if assumption.holds:
            return ""
        advice = f" ({assumption.advice})" if assumption.advice else ""
        return f"{self.summary}, because {assumption.otherwise}{advice}"


def given_by(statement: str) -> Assumption:
    """Return an assumption that the user has declared by supplying the check's input, such as a field of the status."""
    return Assumption(statement=statement, otherwise="its input is missing", declared=True)
