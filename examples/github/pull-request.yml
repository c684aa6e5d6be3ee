name: seatrial
on: pull_request
permissions:
  contents: read
jobs:
  stress:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/checkout@v7
        with:
          repository: ${{ vars.SEATRIAL_REPOSITORY }}
          path: .seatrial-action
      - uses: ./.seatrial-action
        with:
          stress: go test ./...
          artifact: stress
  search:
    runs-on: ubuntu-latest
    timeout-minutes: 20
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
          time-limit: 10m
          artifact: search
