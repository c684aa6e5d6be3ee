# Runs .ci/run on each push, and at night also the long runs that are due.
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
      runs: ${{ steps.list.outputs.runs || '["main"]' }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: |
          names=$(python3 -c 'import json; from tests.ci.long_runs import due_runs; print(json.dumps(["main", *(run.name for run in due_runs())]))')
          echo "runs=$names" >> "$GITHUB_OUTPUT"
  test:
    name: ${{ matrix.run }}
    needs: plan
    strategy:
      fail-fast: false
      matrix:
        run: ${{ fromJSON(needs.plan.outputs.runs) }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The tests use Debian's packages. The engine needs namespaces, mounts and ptrace.
    container:
      image: python:3.11-bookworm
      options: --privileged --init --shm-size 2g
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # Earlier releases are read from the history.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-go@v7
        with:
          go-version: stable
          cache: false
      - uses: dtolnay/rust-toolchain@stable
      - if: matrix.run == 'main'
        env:
          OPTIONS: ${{ github.event_name == 'schedule' && format('--seed={0}', github.run_number) || '' }}
        run: .ci/run ${OPTIONS:+"$OPTIONS"}
      - if: matrix.run != 'main'
        env:
          NAME: ${{ matrix.run }}
        run: .ci/run --long "$NAME"
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v7
        with:
          name: results-${{ matrix.run }}
          path: .ci/last-run
          include-hidden-files: true
          if-no-files-found: ignore
