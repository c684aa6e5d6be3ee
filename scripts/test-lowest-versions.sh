#!/usr/bin/env bash
# Install the wheel beside the lowest version of each dependency that pyproject.toml declares, and run trials.
# Then test the pytest plugin with the newest Kafka clients too. PYTHON builds the wheel.
set -euo pipefail
cd "$(dirname "$0")/.."
PYTHON=${PYTHON:-$PWD/.venv/bin/python}
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT

"$PYTHON" -m pip wheel --quiet --disable-pip-version-check --no-deps -w "$place/dist" .
"$PYTHON" -m venv --without-pip "$place/venv"
python=$place/venv/bin/python
install() { "$PYTHON" -m pip --python "$python" install --quiet --disable-pip-version-check --no-compile "$@"; }
test_plugin() { "$python" -m pytest -q -W ignore::pytest.PytestUnknownMarkWarning test_client_versions.py; }
cp tests/pytest_plugin/test_client_versions.py "$place"
sed -nE '/^dependencies/,/^]/s/^  "([a-z0-9-]+)>=([0-9.]+).*/\1==\2/p' pyproject.toml >"$place/lowest.txt"
cd "$place"

install -c lowest.txt dist/*.whl pytest
"$python" -m seatrial run --env sim --workload kv,log --faults kill --duration 3s --seed 1
"$python" -m seatrial run --workload kv,log --faults partition --duration 3s --rate 20 --seed 1 --out real
"$python" -m seatrial check real
test_plugin
install --upgrade aiokafka confluent-kafka kafka-python
test_plugin
