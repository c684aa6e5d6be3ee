#!/usr/bin/env bash
# Fetch and build named systems, so that this does not happen within a test's time limit.
# Each argument is a name, optionally with options. A failure is only reported here: the system's tests skip or fail.
cd "$(dirname "$0")/.." || exit
for system; do
  # shellcheck disable=SC2086
  .venv/bin/seatrial up --system $system --nodes 1 --control 127.0.0.1:0 -- true >/dev/null || echo "no $system" >&2
done
