"""Without a status, a story quotes the line in which a node logged its election."""

import msgspec
import pytest
from tests.harness.output.explain.test_elections import SECOND, moving, spread, steps_of

from seatrial.harness.output.report.incident import LogSize
from seatrial.harness.output.rundir import RunDirectory
from seatrial.harness.trial.judge.logged_elections import logged_elections


def logging(tmp_path, *lines):
    """Return the elections of a run whose nodes have logged these lines, each of which has a time and a node."""
    run, sizes = RunDirectory(tmp_path), []
    for time_s, node, text in lines:
        run.node(node).mkdir(parents=True, exist_ok=True)
        with (run.node(node) / "stderr.log").open("ab") as log:
            log.write(text.encode(errors="surrogateescape") + b"\n")
            sizes.append(LogSize(int(time_s * SECOND), node, "stderr.log", log.tell()))
    run.log_sizes.write_bytes(msgspec.json.Encoder().encode_lines(sizes))
    return logged_elections(run)


@pytest.mark.parametrize(
    ("line", "quoted"),
    [
        ("leader of term 2, with 9 entries", ""),
        ("elected leader for term 2", ""),
        ("\x1b[32mINFO\x1b[0m becomes Leader; term=2", "INFO becomes Leader; term=2"),
        ('{"level": "info", "msg": "2 became leader at term 2"}', "2 became leader at term 2"),
        (f"{'.' * 80} raft: entering leader state: leader=2", "…entering leader state: leader=2"),
        ("\udcff won the election", "� won the election"),
    ],
)
def test_a_log_shows_an_election_without_a_status(line, quoted, tmp_path):
    others = [(5, 3, "failed to become leader"), (6, 3, "sent a request to the leader"), (21, 3, "became leader")]
    logged = logging(
        tmp_path, (9.5, 2, line), (9.6, 1, "2 is now the leader"), (12, 1, "1 elected leader f2a4 at term 2"), *others
    )
    assert steps_of(spread, logged=logged) == [(9.5, f"node 2 logs: {quoted or line}")]


def test_an_election_is_one_step_although_a_log_and_the_acknowledgements_show_it(tmp_path):
    assert steps_of(moving, logged=logging(tmp_path, (9.5, 2, "became leader"))) == [
        (9.5, "node 2 logs: became leader")
    ]
