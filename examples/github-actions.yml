# Copy to .github/workflows/, keep the jobs that you need, and replace the commands and the system by your own.
# Set the repository variable SEATRIAL_REPOSITORY to the OWNER/NAME of the repository that you cloned Seatrial from.
name: seatrial
on:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read
jobs:
  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/checkout@v7
        with:
          repository: ${{ vars.SEATRIAL_REPOSITORY }}
          path: .seatrial-action
      - uses: ./.seatrial-action
        with:
          install-only: true
      # Tests that start clusters with Seatrial's library.
      - run: cargo test --test cluster
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: clusters
          path: target/seatrial
          if-no-files-found: ignore
      # Any other tests, under many orders of their threads.
      - run: seatrial stress --out stressed -- cargo test --lib
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: stressed
          path: stressed
          include-hidden-files: true
          if-no-files-found: ignore
  faults:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v7
      - uses: actions/checkout@v7
        with:
          repository: ${{ vars.SEATRIAL_REPOSITORY }}
          path: .seatrial-action
      - run: cargo build
      # The artifact includes the bundle of each failure, which holds your programs. To replay one, run
      # `gh run download --name seatrial --dir seatrial-results`, and then the finding's replay command from the job
      # summary, with that directory in place of the runner's and with --allow-code.
      - uses: ./.seatrial-action
        with:
          system: store.toml
          findings: findings.toml
          budget: ${{ github.event_name == 'schedule' && '2h' || '3m' }}
          time-limit: ${{ github.event_name == 'schedule' && '165m' || '15m' }}
