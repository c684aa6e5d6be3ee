"""A fault of the disk cannot pass if the nodes keep their data where it does not reach."""

import pytest
from tests.scenario.control.stores import LAGGING_STORE, REFUSING_STORE, post, python_store, up

pytestmark = [pytest.mark.slow, pytest.mark.full]
# It has a file open, and writes to it for each request if its last argument says so.
WITH_A_FILE = REFUSING_STORE.replace(
    "values = {}", 'values, file = {}, open(f"{sys.path[0]}/values", "ab", 0)'
).replace("values[self.path] = value", "values[self.path] = value; sys.argv[2] == 'writes' and file.write(value)")


@pytest.mark.parametrize(("fault", "options"), [("power-failure", ["--track-writes"]), ("disk-full", [])])
def test_a_fault_of_all_nodes_cannot_pass_if_the_data_is_elsewhere(tmp_path, fault, options):
    with up(python_store(tmp_path, LAGGING_STORE, "0"), tmp_path, "--nodes", "1", *options) as control:
        post(control, "/kv/put", key="x", value="1")
        post(control, "/faults", fault=fault, target=[1])
        verdict = post(control, "/verify")
        assert verdict["validity"] == "UNKNOWN" and "keep their data in {data_dir}" in verdict["summary"]


@pytest.mark.parametrize(("habit", "validity"), [("writes", "UNKNOWN"), ("remembers", "VALID")])
def test_a_power_failure_of_one_node_works_only_if_no_data_is_beyond_its_reach(tmp_path, habit, validity):
    with up(python_store(tmp_path, WITH_A_FILE, habit), tmp_path, "--nodes", "2") as control:
        post(control, "/kv/unchecked", keys=["x"])  # The store has no replicas.
        post(control, "/kv/put", key="x", value="1", via=1)
        post(control, "/faults", fault="power-failure", target=[1], settings={"written_back_s": 0})
        verdict = post(control, "/verify")
        assert verdict["validity"] == validity, verdict["summary"]
        assert ("/values)" in verdict["summary"]) == (habit == "writes")
