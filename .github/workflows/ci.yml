# Runs .ci/run on each push, and each suite of tests/suites.toml at night.
# This workflow passes actionlint, but it has not run on GitHub.
name: ci
on:
  push:
  pull_request:
  schedule:
    - cron: "23 1 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  plan:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites || '["ci"]' }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: |
          names=$(python3 -c 'import json, sys, tomllib; print(json.dumps([*tomllib.load(sys.stdin.buffer)]))' < tests/suites.toml)
          echo "suites=$names" >> "$GITHUB_OUTPUT"
  test:
    name: ${{ matrix.suite }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.plan.outputs.suites) }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # The tests use Debian's packages. The engine needs namespaces, mounts and ptrace.
    container:
      image: python:3.11-bookworm
      options: --privileged --init --shm-size 2g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # Earlier releases are read from the history.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - if: matrix.suite == 'ci'
        run: .ci/run
      - if: matrix.suite != 'ci'
        uses: dtolnay/rust-toolchain@stable
      - if: matrix.suite != 'ci'
        env:
          SUITE: ${{ matrix.suite }}
        run: |
          make install
          .ci/install all
          make suite NAME="$SUITE"
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: times-${{ matrix.suite }}
          path: .venv/times
          include-hidden-files: true
          if-no-files-found: ignore
