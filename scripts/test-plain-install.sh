#!/usr/bin/env bash
# Run real-process tests against the wheel without extras, and so without uvloop or the systems' client libraries.
# The tests run outside the checkout, so that they cannot use a file that the wheel lacks. PYTHON builds the wheel.
set -euo pipefail
cd "$(dirname "$0")/.."
checkout=$PWD
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

"$PYTHON" -m pip wheel --quiet --disable-pip-version-check --no-deps -w "$place/dist" .
"$PYTHON" -m venv --without-pip "$place/venv"
python=$place/venv/bin/python
install() { "$PYTHON" -m pip --python "$python" install --quiet --disable-pip-version-check --no-compile "$@"; }
install -c requirements.lock "$place"/dist/*.whl hypothesis pytest pytest-timeout pytest-xdist
cp -rL README.md docs examples pyproject.toml tests "$place"
cd "$place"
"$python" - "$checkout" <<'EOF'
import sys
from importlib.util import find_spec

import seatrial
from seatrial.engine.build import PREBUILT, engine_name, find_compiler

assert not seatrial.__file__.startswith(sys.argv[1]), seatrial.__file__
assert (PREBUILT / engine_name()).exists() or not find_compiler(), "the wheel lacks the engine"
assert not (extras := [name for name in ("uvloop", "grpc", "pysyncobj") if find_spec(name)]), extras
EOF
# `asyncio` is what the proxy runs on here anyway.
"$python" -m pytest -q -n 2 --dist worksteal --durations 5 -k "not asyncio" \
  tests/checkers/test_anomalies.py \
  tests/cli/test_endings.py::test_a_run_that_is_ended_early_says_where_its_files_are_and_can_be_judged \
  tests/cli/test_endings.py::test_a_cluster_ends_with_its_terminal \
  tests/cli/test_shipped.py::test_every_page_is_listed_and_printed_by_its_full_or_short_name \
  "tests/harness/trial/runners/exact/test_run.py::test_a_named_system_replays[pysyncobj]" \
  tests/harness/faults/test_nemesis.py::test_a_fault_bites_takes_out_its_target_and_heals \
  tests/harness/faults/test_nemesis.py::test_cancelling_heals_before_it_goes_on \
  tests/harness/proxy/test_ours.py \
  "tests/docs/test_documented_commands.py::test_every_command_on_the_page_works[docs/guides/connect-a-client.md]" \
  "tests/docs/test_documented_commands.py::test_every_command_on_the_page_works[docs/guides/inject-faults.md]"
