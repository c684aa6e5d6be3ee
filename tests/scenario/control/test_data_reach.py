"""A fault of the disk cannot pass if the nodes keep their data where it does not reach."""

import httpx
import pytest
from tests.scenario.control.stores import LAGGING_STORE, REFUSING_STORE, post, python_store, up

pytestmark = [pytest.mark.slow, pytest.mark.full]
# It writes a pid file at each start. For each request, it appends to a file elsewhere.
WITH_A_FILE = REFUSING_STORE.replace(
    "values = {}",
    'values, file = {}, open(f"{sys.path[0]}/values", "ab", 0); open(f"{sys.argv[2]}/pid", "wb", 0).write(b"1")',
).replace("values[self.path] = value", "values[self.path] = value; file.write(value)")

# Like LMDB, it maps a lock file, which it creates only at its first start.
WITH_A_MAPPING = f"""
import mmap, os, sys
lock = os.open(sys.argv[2] + "/lock", os.O_RDWR | os.O_CREAT)
if not os.fstat(lock).st_size:
    os.ftruncate(lock, 4096)
mapping = mmap.mmap(lock, 4096)
{REFUSING_STORE}"""


@pytest.mark.parametrize(("fault", "options"), [("power-failure", []), ("disk-full", ["--no-track-writes"])])
def test_a_fault_of_all_nodes_cannot_pass_if_the_data_is_elsewhere(tmp_path, fault, options):
    with up(python_store(tmp_path, LAGGING_STORE, "0"), tmp_path, "--nodes", "1", *options) as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault=fault, target=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == "UNKNOWN" and "keep their data in {data_dir}" in verdict["summary"]


@pytest.mark.parametrize(("declared", "validity"), [("", "UNKNOWN"), ("survives_on_all_nodes = []", "VALID")])
def test_a_power_failure_of_one_node_must_reach_its_data_unless_that_is_in_memory(tmp_path, declared, validity):
    with up(python_store(tmp_path, WITH_A_FILE, "{data_dir}", more=declared), tmp_path, "--nodes", "2") as control:
        post(control, "/kv/unchecked", keys=["x"])  # The store has no replicas.
        post(control, "/nodes/restart", nodes=[1, 2])
        post(control, "/kv/put", key="x", value="1", via=1)
        post(control, "/faults", fault="power-failure", target=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]
        assert "/values" in (verdict["notices"][0] if validity == "VALID" else verdict["summary"])


@pytest.mark.parametrize(
    ("name", "also_inside", "validity"),
    [("values", True, "UNKNOWN"), ("access.log", False, "UNKNOWN"), ("access.log", True, "VALID")],
)
def test_a_file_elsewhere_fails_a_power_failure_unless_it_is_a_log_beside_data(tmp_path, name, also_inside, validity):
    source = WITH_A_FILE.replace("/values", f"/{name}")
    if also_inside:
        source = source.replace(
            "file.write(value)", 'file.write(value); open(f"{sys.argv[2]}/x", "wb", 0).write(value)'
        )
    with up(python_store(tmp_path, source, "{data_dir}"), tmp_path, "--nodes", "1") as control:
        url = control.get("/nodes").json()[0]["http"]
        httpx.put(f"{url}/x", content="1", trust_env=False).raise_for_status()  # The history does not have this write.
        post(control, "/nodes/power-failure", nodes=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]


@pytest.mark.parametrize("validity", ["UNKNOWN", "VALID"])
def test_a_mapping_fails_a_power_failure_only_if_a_write_was_missed(tmp_path, validity):
    with up(python_store(tmp_path, WITH_A_MAPPING, "{data_dir}"), tmp_path, "--nodes", "1") as control:
        post(control, "/kv/unchecked", keys=["x"])
        post(control, "/nodes/power-failure", nodes=[1])
        post(control, "/nodes/start", nodes=[1])
        if validity == "UNKNOWN":
            post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault="power-failure", target=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]
        assert "data/lock" in verdict["notices"][0]
