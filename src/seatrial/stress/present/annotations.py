"""Describes a finding as an annotation of a line on GitHub."""

from __future__ import annotations

from seatrial.stress.present.wording import describe_need, describe_rate
from seatrial.stress.result import Finding, Place
from seatrial.text.github import Annotation


def annotation_of(finding: Finding) -> Annotation | None:
    """Annotate the line that has reported the failure. For a hang, that is the first line at which a thread waits."""
    reporting = Place(finding.path or finding.place.file, finding.place.line)
    places = [reporting, *(frame for threads in finding.stuck for frame in threads.frames)]
    place = next((place for place in places if place.file and place.line), None)
    if place is None:
        return None
    title = f"{finding.test} {describe_rate(finding)}"
    return Annotation(place.file, place.line, title, f"{finding.message}\n{describe_need(finding)}")
