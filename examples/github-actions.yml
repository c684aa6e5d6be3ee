# Copy to .github/workflows/, and say in TRIAL what to try, such as --system my-system.toml.
# Set the repository variable SEATRIAL_REPOSITORY to the git URL that you cloned Seatrial from.
name: seatrial
on:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read
env:
  SEATRIAL_REPOSITORY: ${{ vars.SEATRIAL_REPOSITORY }}
  TRIAL: --system own --faults all --duration 60s
jobs:
  trial:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - run: pip install "git+$SEATRIAL_REPOSITORY"
      - name: Allow the user namespaces that --env exact needs
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: seatrial doctor
      - name: One trial for a pull request, a search at night
        env:
          SEARCH: ${{ github.event_name == 'schedule' && '--budget 30m' || '' }}
        shell: bash
        run: |
          read -ra options <<< "$TRIAL $SEARCH"
          status=0
          seatrial run "${options[@]}" --out trial --junit trial.xml | tee verdict.txt || status=$?
          sed 's/^/    /' verdict.txt >> "$GITHUB_STEP_SUMMARY"
          exit "$status"
      - name: Publish the JUnit file
        uses: mikepenz/action-junit-report@v5
        if: always()
        with:
          report_paths: trial.xml
          annotate_only: true # needs no write permission
      # With --env exact in TRIAL, this includes the bundle of each failure, which holds your programs. To replay one:
      #   gh run download --name trial && seatrial run trial/trial.toml --allow-code
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: trial
          path: |
            trial.xml
            trial
            !trial/**/nodes/*/data
