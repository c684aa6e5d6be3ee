"""The persistence model leaves only directories that a real file system can leave."""

import pytest

from seatrial.harness.environments.local.persistence import PAGE, ROOT, Mode, Operation, Tree, surviving

CREATE = Operation("create", "log", 1, new=(ROOT, "log"))
SYNC = Operation("sync", "log", 1)
SYNC_DIRECTORY = Operation("sync", ".", ROOT)


def write(data, offset=0, file=1, **fields):
    return Operation("write", "log", file, offset=offset, data=data, **fields)


def files(operations, mode, **options):
    kept = surviving(operations, mode, **options)
    return None if kept is None else {path: Tree(kept).content(path) for path in Tree(kept).paths()}


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        (Mode.KILL, {"log": b"keptlost", "new": b""}),
        (Mode.POWER, {"log": b"kept", "new": b""}),
        (Mode.ROLLBACK, {"log": b"kept"}),
        (Mode.POSIX, {}),
        (Mode.ZEROS, {"log": b"kept" + bytes(4), "new": b""}),
        (Mode.TORN, None),
        (Mode.HOLE, None),
    ],
)
def test_each_mode_loses_its_own_share(mode, expected):
    log = [CREATE, write(b"kept"), SYNC, Operation("create", "new", 2, new=(ROOT, "new")), write(b"lost", 4)]
    assert files(log, mode) == expected


@pytest.mark.parametrize("mode", [Mode.KILL, Mode.POWER, Mode.ROLLBACK, Mode.POSIX])
def test_synced_and_external_operations_survive_and_failed_ones_never_happen(mode):
    assert files([CREATE, write(b"kept"), SYNC, SYNC_DIRECTORY, write(b"no", error=5)], mode) == {"log": b"kept"}
    assert files([CREATE._replace(external=True), write(b"kept", external=True)], mode) == {"log": b"kept"}


def test_a_failed_sync_makes_nothing_durable():
    assert files([CREATE, write(b"lost"), SYNC._replace(error=5)], Mode.POWER) == {"log": b""}


def test_a_ranged_sync_covers_its_pages_and_no_others():
    log = [
        CREATE,
        write(b"lost"),
        write(b"near", PAGE),
        write(b"!", PAGE + 4),
        SYNC._replace(offset=PAGE + 4, length=1),
    ]
    assert files(log, Mode.POWER) == {"log": bytes(PAGE) + b"near!"}


def test_a_torn_write_ends_at_a_page_boundary_and_a_hole_keeps_later_pages():
    log = [CREATE, write(b"old"), SYNC, write(b"x" * PAGE, 3)]
    assert files(log, Mode.TORN) == {"log": b"old" + b"x" * (PAGE - 3)}
    assert files(log, Mode.HOLE) == {"log": b"old" + bytes(PAGE - 3) + b"xxx"}


def test_auto_da_alloc_saves_a_file_that_replaces_another():
    rename = Operation("rename", "tmp", 2, old=(ROOT, "tmp"), new=(ROOT, "log"), replaces=True)
    log = [CREATE, write(b"old"), SYNC, Operation("create", "tmp", 2, new=(ROOT, "tmp")), write(b"new", file=2), rename]
    assert files(log, Mode.POWER) == {"log": b""}
    assert files(log, Mode.POWER, auto_da_alloc=True) == {"log": b"new"}
    assert files(log, Mode.ROLLBACK, auto_da_alloc=True) == {"log": b"old"}


def test_a_laid_out_tree_differs_from_the_model_only_where_it_was_changed(tmp_path):
    tree = Tree([CREATE, write(b"data", 3 * PAGE), Operation("link", "log", 1, new=(ROOT, "other"))])
    tree.lay_out(tmp_path)
    assert tree.differences(tmp_path) == []
    assert (tmp_path / "other").samefile(tmp_path / "log")
    with (tmp_path / "log").open("r+b") as file:
        file.write(b"in a hole")
    (tmp_path / "extra").touch()
    assert tree.differences(tmp_path) == ["extra", "log", "other"]


def test_labels_and_fingerprints_ignore_numbering():
    assert Operation("rename", "wal/00a1.tmp", target="wal/00a1.log").label == "rename wal/#.tmp -> wal/#.log"
    renumbered = Tree([CREATE._replace(file=7), write(b"a", file=7)])
    assert Tree([CREATE, write(b"a")]).fingerprint() == renumbered.fingerprint()
    assert Tree([CREATE, write(b"b")]).fingerprint() != renumbered.fingerprint()
