"""Headers must survive a fault, and no advice names a status or a field that the client wrote."""

import pytest
from tests.harness.trial.live.generated_store import record_of
from tests.harness.trial.live.http_store import Documents
from tests.harness.trial.live.test_declared_stores import case_of, verdict_of

from seatrial.checkers.answers import proposals
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.fields import Answer
from seatrial.checkers.answers.habits import Reason, is_among
from seatrial.checkers.answers.http_fields import describe_same_content, header_at, is_status
from seatrial.checkers.answers.log import (
    Change,
    Declaration,
    Question,
    Reading,
    Reply,
    RunSettings,
    Survey,
    Surveyed,
    SurveyKind,
)
from seatrial.checkers.answers.rules import Replies, over_time
from seatrial.harness.trial.judge.checking import Checks, judge

HEADERS = {"resets-type": "content-type", "resets-etag": "etag"}


def result_of(damage, **read):
    return judge(record_of(Documents(case_of(damage), **read)), Checks())


@pytest.mark.slow
@pytest.mark.parametrize("damage", HEADERS)
def test_a_header_must_survive_a_fault_unless_it_is_ignored(damage):
    (problem,) = result_of(damage).problems.values()
    assert problem.signature.error == f"describe: header:{HEADERS[damage]}"
    assert ('ignore = ["etag"]' in problem.message, "ignore" in problem.message) == (damage == "resets-etag",) * 2
    assert verdict_of(result_of(damage, ignore=[HEADERS[damage].title()])) == "VALID"


@pytest.mark.slow
def test_a_sound_store_passes_and_a_changed_body_is_one_finding():
    sound, damaged = result_of(""), result_of("loses-row")
    assert (verdict_of(sound), sound.warnings, damaged.warnings) == ("VALID", [], [])
    assert [signature.error for signature in damaged.problems] == ["describe: rows"]


def test_the_paths_of_a_recorded_read_have_a_status_and_headers_too():
    assert all(map(is_status, ["http_status", "GET {key}/a.http_status.*", "GET {key}.http_status[order]"]))
    assert not any(map(is_status, ["my_http_status", "header:etag"]))
    assert [header_at(path) for path in ("GET {key}.header:etag.*", "etag", "http_status")] == ["etag", "", ""]
    assert all(is_among("GET {key}.header:etag.*", [name]) for name in ("ETag", "header:etag"))
    assert not is_among("GET {key}.header:etag.*", ["Content-Type"])


def test_only_the_body_of_its_own_request_explains_an_etag():
    one, other = (Answer({"GET a.body": [1], "GET b.body": [number]}, "n2") for number in (1, 2))
    assert describe_same_content("GET a.header:etag.*", one, other)
    assert not describe_same_content("GET b.header:etag.*", one, other)
    assert describe_same_content("GET b.header:content-type.*", one, other)


def mismatch_after(arguments, field):
    """Return a comparison of one object with a recorded change, and a mismatch in one field of its answer."""

    def reading(**changed):
        fields = {"http_status": 200, "title": "Dune", "hits": 1} | changed
        value = {f"GET {{key}}.{name}": [one] for name, one in fields.items()}
        return Reading(Question("object", "n2"), 1, (Reply((1,), value),))

    declared = {"PUT": Declaration(name="PUT"), "object": Declaration(name="object", reads=True)}
    log = [Change("PUT", "n2", arguments), Survey(SurveyKind.BASELINE, 0), reading(), Surveyed()]
    comparison = Comparison(RunSettings(declared=declared), log)
    (mismatch,) = over_time(Replies(reading(**{field: 404}), 0), Replies(reading(), 0), comparison.habits["object"])
    return comparison, mismatch


@pytest.mark.parametrize("field", ["title", "hits"])
@pytest.mark.parametrize(
    "arguments",
    [
        {"headers": {"x-name": "Dune"}},
        {"headers": {"x-name": ["Emma", "Ulysses, Dune"]}},
        {"path": "/{key}?hits=1&name=Dune"},
        {"body": "name=%44une"},
        {"json": '["Dune", 1]'},
    ],
)
def test_no_finding_advises_to_ignore_a_string_from_any_part_of_a_request(arguments, field):
    comparison, mismatch = mismatch_after(arguments, field)
    assert bool(proposals.for_mismatch(mismatch, comparison)) == (field == "hits")


@pytest.mark.parametrize(("field", "words"), [("http_status", set()), ("title", set()), ("hits", {"ignore"})])
def test_no_line_ignores_a_status_or_a_field_that_a_recorded_request_wrote(field, words):
    comparison, mismatch = mismatch_after({"json": '{"title": "Dune"}'}, field)
    habits = comparison.habits["object"]
    assert {one.word for one in proposals.for_mismatch(mismatch, comparison)} == words
    habits.learn(Reason.DRIFTS, mismatch.differences, "without a fault")
    assert {one.word for one in proposals.for_habits(comparison)} == (words or {"settles_within"})
