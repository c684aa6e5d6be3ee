"""Log lines and files that show a snapshot, and similar ones that do not."""

import pytest

from seatrial.harness.cluster.snapshots import SnapshotWatch, reports_receiving, reports_taking


@pytest.mark.parametrize(
    ("line", "is_taken", "is_received"),
    [
        ("[INFO] raft: snapshot complete up to: index=9000", True, False),
        ('{"msg":"saved snapshot","snapshot-index":21}', True, False),
        ("\x1b[32mINFO\x1b[0m build_snapshot last=5000", True, False),
        ("Installed remote snapshot", False, True),
        ("handling InstallSnapshot from 2", False, True),
        ("installed snapshot index=200 error=<nil>", False, True),
        ("sending InstallSnapshot to node 2", False, False),
        ("snapshot_installed_total=0", False, False),
        ("failed to install snapshot", False, False),
        ("checking whether to take a snapshot", False, False),
        ("created snapshot directory /data/snap", False, False),
        ("config: install_snapshot_timeout=200", False, False),
        ("POST /raft/install-snapshot --> handler", False, False),
        ("restored from snapshot 7", False, False),
    ],
)
def test_log_lines(line, is_taken, is_received):
    assert (reports_taking(line), reports_receiving(line)) == (is_taken, is_received)


@pytest.mark.parametrize(
    ("name", "content", "sign"),
    [
        ("7.snap", "state", "wrote 7.snap"),
        ("snapshot.json", "state", "wrote snapshot.json"),
        ("snap/2-9/state.bin", "state", "wrote 2-9/state.bin"),
        ("snap/2-9.tmp/state.bin", "state", ""),
        ("snap/db", "state", ""),
        ("7.snap", "", ""),
        ("wal", "state", ""),
    ],
)
def test_files(tmp_path, name, content, sign):
    def write(name, content):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)

    write("snap/db", "old")
    write("snapshot.json", "{}")
    watch = SnapshotWatch(lambda pattern: [path for path in tmp_path.glob(pattern or "*.log") if path.is_file()])
    write(name, content)
    assert watch.sign() == sign
