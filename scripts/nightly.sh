#!/usr/bin/env bash
# Runs every test and the long searches, in shards that are independent of each other and may run on different machines.
#
#   scripts/nightly.sh [SHARD...]   run these shards, or all
#   scripts/nightly.sh --list       print each shard, and whether it has passed on this commit
#
# .venv/nightly/COMMIT records the shards and the tests that have passed, and a later call omits them.
# Nothing is recorded while the checkout has uncommitted changes.
set -euo pipefail
cd "$(dirname "$0")/.."
limit=30m
shards=(lint docs lowest-versions scenarios-real sim-core sim-mutants)
shards+=(sim-full-{1..2} scenarios-sim-{1..4} arm64-{1..4} regular-{1..8} long-{1..8})

commit=$(git rev-parse --short=12 HEAD)
record=.venv/nightly/$commit
if [ -n "$(git status --porcelain)" ]; then
  commit="$commit with changes"
  record=$(mktemp -d)
  trap 'rm -rf "$record"' EXIT
fi
mkdir -p "$record"

# `timeout` signals the command's whole process group. pytest and the other commands end their nodes on SIGINT.
limited() {
  env --default-signal=INT timeout --verbose --signal INT --kill-after 1m $limit "$@" &
  wait $!
}

# Ctrl-C does not reach that group by itself.
interrupt() {
  jobs -pr | xargs -r kill -INT
  wait
  exit 130
}

# Downloads and builds do not count toward a shard's limit.
fetch() {
  [ -e "$record/fetched" ] && return
  scripts/fetch-kafka-clients.sh || return
  scripts/fetch-systems.sh galera hashicorp-raft mongodb nats openraft 'openraft --system-version 0.9.24' patroni \
    postgres rabbitmq 'rabbitmq --system-version 4.2.5' zookeeper
  touch "$record/fetched"
}

# Status 5 means that no test was left to run.
tests() {
  fetch || return
  limited .venv/bin/pytest -q --dist worksteal --durations 10 --resume="$record/tests" "$@" || [ $? = 5 ]
}

# Print a numbered shard as K/N, such as 3/8 for long-3.
part_of() { echo "${1##*-}/$(printf '%s\n' "${shards[@]}" | grep -c "^${1%-*}-[0-9]")"; }

run() {
  case $1 in
    lint | docs | lowest-versions) limited make "$1" ;;
    scenarios-real) limited .venv/bin/pytest -q -n 2 tests/server/scenarios -m real --cluster-env=local ;;
    sim-core) limited .venv/bin/seatrial sim --level core --seeds 20000 --coverage ;;
    sim-mutants) limited .venv/bin/seatrial sim --mutant all ;;
    sim-full-1) limited .venv/bin/seatrial sim --seeds 1000 --coverage ;;
    sim-full-2) limited .venv/bin/seatrial sim --seeds 1000 --first-seed 1000 ;;
    scenarios-sim-*) limited make scenarios-sim ARGS="--shard $(part_of "$1")" ;;
    arm64-*) limited scripts/test-arm64.sh --shard "$(part_of "$1")" ;;
    regular-*) tests -n 4 -m 'not nightly' --shard "$(part_of "$1")" ;;
    long-*) tests -n 2 -m nightly --shard "$(part_of "$1")" ;;
  esac
}

state_of() { cat "$record/$1.passed" 2>/dev/null || echo "$1 has not passed on $commit"; }

if [ "${1:-}" = --list ]; then
  for shard in "${shards[@]}"; do state_of "$shard"; done
  exit
fi
[ $# != 0 ] || set -- "${shards[@]}"
for shard; do
  if ! printf '%s\n' "${shards[@]}" | grep -xF -- "$shard" >/dev/null; then
    echo "there is no shard $shard; choose from ${shards[*]}" >&2
    exit 64
  fi
done

trap interrupt INT TERM
status=0
for shard; do
  [ -e "$record/$shard.passed" ] && continue
  echo "== $shard"
  began=$SECONDS
  if run "$shard"; then
    echo "$shard passed on $commit in $((SECONDS - began)) s" >"$record/$shard.passed"
  else
    status=1
  fi
done
for shard; do state_of "$shard"; done
exit $status
