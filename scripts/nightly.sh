#!/usr/bin/env bash
# Runs every test and the long searches. What has passed is recorded in .venv/nightly, so the next call continues after
# an interruption or a failure. The record is removed once everything has passed; remove it yourself to start again.
set -uo pipefail
cd "$(dirname "$0")/.."
record=.venv/nightly
mkdir -p "$record"
touch "$record/steps"
failed=()

step() {
  grep -qxF -- "$*" "$record/steps" && return
  echo "== $*"
  if "$@"; then echo "$*" >>"$record/steps"; else failed+=("$*"); fi
}

# Status 5 means that no test was left to run.
tests() { .venv/bin/pytest -q --dist worksteal --resume="$record/tests" "$@" || [ $? = 5 ]; }

trap 'exit 130' INT
step scripts/fetch-kafka-clients.sh
step scripts/fetch-systems.sh galera hashicorp-raft mongodb nats openraft 'openraft --system-version 0.9.24' postgres \
  rabbitmq zookeeper
step tests -n 4 -m 'not nightly'
step tests -n 2 -m nightly
step make scenarios-sim
step .venv/bin/pytest -q -n 2 tests/server/scenarios -m real --cluster-env=local
step make docs
step make lowest-versions
step .venv/bin/seatrial sim --level core --seeds 20000 --coverage
step .venv/bin/seatrial sim --seeds 2000 --coverage
step .venv/bin/seatrial sim --mutant all
step scripts/test-arm64.sh

if [ ${#failed[@]} != 0 ]; then
  printf 'failed: %s\n' "${failed[@]}" >&2
  exit 1
fi
rm -r "$record"
