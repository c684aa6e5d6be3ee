name: seatrial at night
on:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read
jobs:
  stress:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/checkout@v7
        with:
          repository: ${{ vars.SEATRIAL_REPOSITORY }}
          path: .seatrial-action
      - uses: ./.seatrial-action
        with:
          stress: go test ./...
          shard: ${{ matrix.part }}/4
          time-limit: 45m
          artifact: stress-${{ matrix.part }}
  search:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/checkout@v7
        with:
          repository: ${{ vars.SEATRIAL_REPOSITORY }}
          path: .seatrial-action
      - run: make
      - uses: ./.seatrial-action
        with:
          system: store.toml
          shard: ${{ matrix.part }}/4
          budget: 2h
          time-limit: 165m
          artifact: search-${{ matrix.part }}
  merge:
    needs: [stress, search]
    if: ${{ !cancelled() }}
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        command: [stress, search]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/checkout@v7
        with:
          repository: ${{ vars.SEATRIAL_REPOSITORY }}
          path: .seatrial-action
      - uses: ./.seatrial-action
        with:
          merge: ${{ matrix.command }}-*
          artifact: all-${{ matrix.command }}
