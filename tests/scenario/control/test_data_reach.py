"""A fault of the disk cannot pass if the nodes keep their data where it does not reach."""

import pytest
from tests.scenario.control.stores import LAGGING_STORE, REFUSING_STORE, post, python_store, up

pytestmark = [pytest.mark.slow, pytest.mark.full]
# It writes a pid file at each start. For each request, it appends the text of its last argument to a file elsewhere.
WITH_A_FILE = REFUSING_STORE.replace(
    "values = {}",
    'values, file = {}, open(f"{sys.path[0]}/values", "ab", 0); open(f"{sys.argv[2]}/pid", "wb", 0).write(b"1")',
).replace("values[self.path] = value", "values[self.path] = value; file.write(bytes.fromhex(sys.argv[3]))")


@pytest.mark.parametrize(("fault", "options"), [("power-failure", ["--track-writes"]), ("disk-full", [])])
def test_a_fault_of_all_nodes_cannot_pass_if_the_data_is_elsewhere(tmp_path, fault, options):
    with up(python_store(tmp_path, LAGGING_STORE, "0"), tmp_path, "--nodes", "1", *options) as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault=fault, target=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == "UNKNOWN" and "keep their data in {data_dir}" in verdict["summary"]


@pytest.mark.parametrize(("appended", "validity"), [(b"\0\1", "UNKNOWN"), (b"stored\n", "VALID")])
def test_a_power_failure_of_one_node_fails_if_data_and_not_only_a_log_is_elsewhere(tmp_path, appended, validity):
    with up(python_store(tmp_path, WITH_A_FILE, "{data_dir}", appended.hex()), tmp_path, "--nodes", "2") as control:
        post(control, "/kv/unchecked", keys=["x"])  # The store has no replicas.
        post(control, "/nodes/restart", nodes=[1, 2])
        post(control, "/kv/put", key="x", value="1", via=1)
        post(control, "/faults", fault="power-failure", target=[1], settings={"written_back_s": 0})
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]
        assert "/values" in (verdict["notices"][0] if validity == "VALID" else verdict["summary"])
