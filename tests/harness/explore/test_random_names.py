"""Operations on files with random names get the same label in every run, and other files keep their names."""

import random
import string
import uuid

import pytest

from seatrial.harness.environments.local.persistence import Operation
from seatrial.harness.explore.random_names import learn, masked, shown

CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
SCHEMES = {
    "db/#.sst": lambda rng: "db/01K" + "".join(rng.choices(CROCKFORD, k=23)) + ".sst",
    "#.table": lambda rng: f"{rng.getrandbits(60)}{''.join(rng.choices('GHJKMNPQRSTVWXYZ', k=16))}.table",
    "part-#.parquet": lambda rng: f"part-{uuid.UUID(int=rng.getrandbits(128))}.parquet",
    "objects/#/#": lambda rng: f"objects/{rng.randbytes(1).hex()}/{rng.randbytes(19).hex()}",
    "tmp_obj_*": lambda rng: "tmp_obj_" + "".join(rng.choices(string.ascii_letters + string.digits, k=6)),
    "new.*": lambda rng: "new." + "".join(rng.choices(string.ascii_lowercase, k=12)),
    "tmp*.json": lambda rng: "tmp" + "".join(rng.choices(string.ascii_lowercase + "_", k=8)) + ".json",
    "wal/segment#.log": lambda rng: f"wal/segment{rng.randrange(999):020}.log",
}


def recording(paths):
    parents = [Operation("mkdir", path.rpartition("/")[0]) for path in paths if "/" in path]
    return parents + [Operation(kind, path) for path in paths for kind in ("create", "unlink")]


@pytest.mark.parametrize("expected", SCHEMES)
def test_the_names_of_a_later_run_get_the_label_that_was_learned_from_a_few(expected):
    rng = random.Random(1)
    for _ in range(10):
        patterns = learn(recording([SCHEMES[expected](rng) for _ in range(6)]))
        later = masked([Operation("write", SCHEMES[expected](rng)) for _ in range(50)], patterns)
        assert {one.label for one in later} == {f"write {expected}"}


@pytest.mark.parametrize("suffix", ["", ".tmp"])
@pytest.mark.parametrize(
    "letters",
    [
        ("jabcdefg", "jhiklmno"),
        ("abcdefgl", "hijkmnol"),
        ("jqabcdefxl", "jqghikmnxl"),
        ("jabcdefg", "jhiklmno", "pqrstuvo"),
    ],
)
def test_letters_that_random_names_share_by_chance_are_random_too(letters, suffix):
    patterns = learn(recording([f"new.{one}{suffix}" for one in letters]))
    later = masked([Operation("write", f"new.{one}{suffix}") for one in (*letters, "z" * len(letters[0]))], patterns)
    assert {one.label for one in later} == {f"write new.*{suffix}"}


@pytest.mark.parametrize("names", [("orders.tmp", "events.tmp"), ("db.commit", "db.config"), ("header.t", "footer.t")])
def test_words_that_share_letters_are_not_random(names):
    assert {one.label.split()[1] for one in masked(recording(names), learn(recording(names)))} == set(names)


def test_names_that_a_person_chose_stay_apart():
    names = ["db/CURRENT", "db/MANIFEST", "db/LOCK", "data/db", "data/fd", "keyRegistry", "snapshot.new", "meta.inf"]
    operations = [Operation("create", name) for name in names]
    assert [one.label for one in masked(operations, learn(operations))] == [f"create {name}" for name in names]


def test_a_description_keeps_the_real_name():
    (operation,) = masked([Operation("sync", "tmpk3_x9abc")], ())
    assert (operation.label, operation.describe()) == ("sync tmp*", "sync tmpk3_x9abc")


@pytest.mark.parametrize(("template", "letters"), [("sed*", 6), ("XX*", 6), ("hosts.*", 10), (".a.txt.*.tmp", 6)])
def test_a_single_temporary_name_is_learned_from_three_runs(template, letters):
    rng = random.Random(1)
    for _ in range(50):
        names = [template.replace("*", "".join(rng.choices(string.ascii_letters, k=letters))) for _ in range(4)]
        first, *others, later = (recording([name, "sediments"]) for name in names)
        assert {shown(one).split()[1] for one in masked(later, learn(first, others))} == {template, "sediments"}


@pytest.mark.parametrize("name", ["file2.db", "sqlite3", "000012.log", "myDBfile.dat", "Q3report2024FinalV2.txt"])
def test_a_real_name_is_shown_as_it_is(name):
    operations = recording([name])
    assert shown(masked(operations, learn(operations, [operations]))[0]) == f"create {name}"
