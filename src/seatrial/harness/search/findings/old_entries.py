"""The function that upgrades an entry of findings.toml. The entry itself stays as it is, and is written back so."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from seatrial.checkers.problems import HARMS, LOSSES, NO_RECOVERY, OF_STATUSES, PROCESS_CRASHED, Harm, Signature
from seatrial.harness.cluster.logs import COMPLAINT
from seatrial.harness.output.log_lines import template_of
from seatrial.harness.search.findings.identity import Cause
from seatrial.harness.trial.settings.stored_trials import FORMAT, FORMAT_WITH_PLANNER
from seatrial.harness.trial.shrinking.reproduction import Reproduction

USUAL_ANOMALY: Final = {Harm.DATA: "nonlinearizable", Harm.CRASH: PROCESS_CRASHED, Harm.OUTAGE: NO_RECOVERY}
_KNOWN_ANOMALIES: Final = frozenset({*USUAL_ANOMALY.values(), *HARMS, *LOSSES, *OF_STATUSES})
_GENERATED_TITLE: Final = re.compile(r"(?:[a-z]|G[-\d])[\w-]*(?: after (?P<fault>[\w-]+)|$)")


class Upgraded(NamedTuple):
    """The meaning of an entry today.

    Attributes:
        cause: Its signature, as far as that is known, without its faults.
        trial_format: The format of the settings of its trial.
        needs_holds: Whether its rate of failure was measured with threads held at all times.
    """

    cause: Cause
    trial_format: int
    needs_holds: bool


def upgraded(title: str, cause: Mapping[str, Any], reproduction: Reproduction) -> Upgraded:
    """Interpret the fields of an entry that any release has written. It covers no more than it did then."""
    known = Cause(signature=Signature(cause["anomaly"], cause["error"], cause["place"]))
    if not cause["anomaly"]:
        anomaly = _anomaly_in(title, cause["faults"])
        signature = Signature(anomaly or USUAL_ANOMALY[cause["harm"]], cause["error"], cause["place"])
        known = OldCause(signature=signature, has_anomaly=bool(anomaly))
    return Upgraded(known, FORMAT if cause["is_root_cause"] else FORMAT_WITH_PLANNER, reproduction.has_unknown_runs)


def _anomaly_in(title: str, faults: Sequence[str]) -> str:
    """Return the anomaly that a title of release 0.5.0 names, or "" if the user has replaced the title."""
    name = re.split(r" after |[:,(]", title)[0].strip()
    generated = _GENERATED_TITLE.match(title)
    is_generated = generated is not None and (generated["fault"] in faults if faults else not generated["fault"])
    return name if is_generated or name in _KNOWN_ANOMALIES else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class OldCause(Cause):
    """The cause of an entry that has no place, and only the first words of the error.

    Attributes:
        has_anomaly: False if only its harm is known. Its signature then has the usual anomaly of that harm.
    """

    has_anomaly: bool = True

    def signature_for(self, signature: Signature) -> Signature | None:
        if signature in self.also:
            return signature
        return self.signature if self._is_own(signature) else None

    def _is_own(self, signature: Signature) -> bool:
        stored = self.signature
        if stored.harm is not signature.harm or (self.has_anomaly and stored.anomaly != signature.anomaly):
            return False
        if stored.error:
            return stored.error == template_of(signature.error)
        # An entry without an error is not about a crash that logs one.
        return signature.harm is not Harm.CRASH or not COMPLAINT.search(signature.error)
