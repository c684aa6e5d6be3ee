"""Writes a log of declared operations step by step, for tests of single rules."""

from seatrial.checkers.answers import log
from seatrial.checkers.answers.comparison import Comparison
from seatrial.checkers.answers.log import UNUSED_KEY, Declaration, Failure, Question, Reply, SurveyKind
from seatrial.checkers.answers.rules import Replies
from seatrial.checkers.answers.surveys import ATTEMPTS

STEP_S = 0.001  # Each entry takes this long.
DECLARED = (
    *(Declaration(name=name) for name in ("create", "add", "pop", "drop", "tidy")),
    Declaration(name="reset", resets=True),
    Declaration(name="lease", expires=True),
    Declaration(name="look", adds_read=True),
    Declaration(name="compact", has_key=False),
    Declaration(name="get", reads=True),
)


def rows(*values, **fields):
    return {"rows": list(values), **fields}


class Log:
    """The log of one node, whose reads return `missing` for a missing object. Further declarations replace others."""

    def __init__(self, *declared, missing=None):
        by_name = {one.name: one for one in (*DECLARED, *declared)}
        settings = log.RunSettings(declared=by_name, has_cohort=True, is_alone=True)
        self.comparison, self.entries, self.now_ns, self._episodes = Comparison(settings), [], 0, 0
        self.read({UNUSED_KEY: missing}, SurveyKind.UNTOUCHED)

    def add(self, *entries):
        for entry in entries:
            self.entries.append(entry)
            self.comparison.add(entry)
            self.wait(STEP_S)

    def wait(self, seconds):
        self.now_ns += round(seconds * 1e9)

    def change(self, operation, key="n9", value=None, **fields):
        self.add(change := log.Change(operation, key, value, time_ns=self.now_ns, **fields))
        return change

    def queue(self, operation, key="n9", value=None, **fields):
        """Add a change that was answered with 202."""
        return self.change(operation, key, value, is_queued=True, **fields)

    def fault(self, **fields):
        self._episodes += 1
        self.add(log.Faulted(self._episodes, time_ns=self.now_ns, **fields))

    def read(self, answers, kind=SurveyKind.BASELINE, **keyless):
        """Add a survey with these answers by key or question, and these by the name of a read without a key.

        An answer may also be a `Failure`, a `Reply`, or a tuple of those for several nodes. Return the last replies.
        """
        questions = {_question(key): answer for key, answer in answers.items()}
        questions |= {Question(read, UNUSED_KEY): answer for read, answer in keyless.items()}
        self.add(log.Survey(kind, self.now_ns))
        position = self.comparison.position
        for question, answer in questions.items():
            by_node = enumerate(answer if type(answer) is tuple else [answer], 1)
            replies = tuple(_reply(node, one) for node, one in by_node)
            for _ in range(ATTEMPTS if any(one.failure is Failure.REFUSED for one in replies) else 1):
                self.add(reading := log.Reading(question, self.now_ns, replies, lasted_ns=round(STEP_S * 1e9)))
        self.add(log.Surveyed())
        return Replies(reading, position)

    def check(self, answers, **keyless):
        return self.read(answers, SurveyKind.CHECK, **keyless)

    @property
    def suspects(self):
        return {one.signature.error for one in self.comparison.decisions.suspects()}

    @property
    def found(self):
        return {signature.error for signature in self.comparison.decisions.found}


def _question(key):
    return key if isinstance(key, Question) else Question("get", key)


def _reply(node, answer):
    if isinstance(answer, Reply):
        return answer
    return Reply((node,), failure=answer, error="no") if isinstance(answer, Failure) else Reply((node,), answer)
