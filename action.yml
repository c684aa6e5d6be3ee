name: Seatrial
description: Search a distributed system for bugs by injecting faults, or install Seatrial for your own tests.
inputs:
  system:
    description: >-
      The system to search. It is a TOML file, FILE.py:NAME, or a name from `seatrial list systems`.
      It is required unless install-only is true.
    default: ""
  install-only:
    description: >-
      If true, the action runs no search. It puts `seatrial` on the PATH of the later steps,
      which can run `go test`, `cargo test` or `seatrial stress`.
    default: "false"
  findings:
    description: The findings.toml of an earlier search, whose trials run first. The default file need not exist.
    default: findings.toml
  budget:
    description: The time for which the search starts new trials.
    default: 5m
  time-limit:
    description: >-
      The time within which the search ends and writes its reports. Set it below the job's own timeout.
      The default is twice the budget, plus ten minutes.
    default: ""
  options:
    description: More options for `seatrial search`, separated by spaces.
    default: ""
  packages:
    description: >-
      More Python packages to install beside Seatrial, for a client or a driver in Python.
      They are arguments of `pip install`, separated by spaces, such as `redis==5.2 -r requirements.txt`.
    default: ""
  artifact:
    description: The name of the artifact that holds the reports and bundles. It must be unique in the workflow.
    default: seatrial
outputs:
  directory:
    description: The directory with report.html, findings.toml, junit.xml and the runs.
    value: ${{ runner.temp }}/seatrial-results
runs:
  using: composite
  steps:
    - id: check
      name: Check the inputs
      shell: bash
      env:
        HAS_SYSTEM: ${{ inputs.system != '' }}
        INSTALL_ONLY: ${{ inputs.install-only == 'true' }}
      run: |
        # A job whose system is empty by mistake must not pass without a search.
        if [ "$HAS_SYSTEM" = "$INSTALL_ONLY" ]; then
          echo "::error::set either the input system, to run a search, or install-only: true, but not both"
          exit 64
        fi
    - id: python
      uses: actions/setup-python@v7
      with:
        python-version: "3.12"
        update-environment: false
    - id: install
      name: Install Seatrial
      shell: bash
      env:
        PYTHON: ${{ steps.python.outputs.python-path }}
        PACKAGES: ${{ inputs.packages }}
      run: |
        read -rd '' -a packages <<< "$PACKAGES" || true
        "$PYTHON" -m venv "$RUNNER_TEMP/seatrial-venv"
        pip="$RUNNER_TEMP/seatrial-venv/bin/pip"
        wheels="$(mktemp -d -p "$RUNNER_TEMP")"
        "$pip" wheel --quiet --no-deps --wheel-dir "$wheels" "$GITHUB_ACTION_PATH"
        "$pip" install --quiet --constraint "$GITHUB_ACTION_PATH/requirements.lock" "$wheels"/*.whl
        # The user's packages may differ from the lock. Naming the wheel again keeps Seatrial's requirements satisfied.
        if [ "${#packages[@]}" -gt 0 ]; then "$pip" install --quiet "$wheels"/*.whl "${packages[@]}"; fi
        # Only this one program is added to the PATH, so that the job keeps its own Python.
        mkdir -p "$RUNNER_TEMP/seatrial-bin"
        ln -sf "$RUNNER_TEMP/seatrial-venv/bin/seatrial" "$RUNNER_TEMP/seatrial-bin/"
        echo "$RUNNER_TEMP/seatrial-bin" >> "$GITHUB_PATH"
        name='from seatrial.engine.build import engine_name; print(engine_name())'
        echo "engine=$("$RUNNER_TEMP/seatrial-venv/bin/python" -I -c "$name")" >> "$GITHUB_OUTPUT"
    - id: namespaces
      name: Allow the user namespaces that the engine requires
      shell: bash
      run: |
        setting=kernel.apparmor_restrict_unprivileged_userns
        if [ "$(sysctl -n "$setting" 2> /dev/null)" = 1 ] && ! sudo -n sysctl -w "$setting=0"; then
          echo "::warning::$setting could not be set to 0, so stress, netns and exact replay are unavailable"
        fi
    - name: Cache the installed systems
      uses: actions/cache@v6
      with:
        path: ~/.cache/seatrial/zoo
        key: seatrial-${{ runner.os }}-${{ runner.arch }}-${{ inputs.artifact }}-${{ github.run_id }}
        restore-keys: seatrial-${{ runner.os }}-${{ runner.arch }}-${{ inputs.artifact }}-
    - name: Cache the compiled engine
      uses: actions/cache@v6
      with:
        path: ~/.cache/seatrial/exact/engine-*
        key: seatrial-engine-${{ runner.os }}-${{ runner.arch }}-${{ steps.install.outputs.engine }}
    - id: learned
      name: Restore the number of earlier trials, to continue with new seeds
      if: inputs.install-only != 'true'
      uses: actions/cache/restore@v6
      with:
        path: ${{ runner.temp }}/seatrial-learned-${{ inputs.artifact }}.json
        key: seatrial-learned-${{ inputs.artifact }}-${{ inputs.system }}-${{ hashFiles(inputs.system) }}-${{ github.run_id }}-${{ github.run_attempt }}
        restore-keys: seatrial-learned-${{ inputs.artifact }}-${{ inputs.system }}-${{ hashFiles(inputs.system) }}-
    - id: test
      name: Repeat the findings, and search
      if: inputs.install-only != 'true'
      shell: bash
      env:
        SYSTEM: ${{ inputs.system }}
        FINDINGS: ${{ inputs.findings }}
        BUDGET: ${{ inputs.budget }}
        TIME_LIMIT: ${{ inputs.time-limit }}
        OPTIONS: ${{ inputs.options }}
        ARTIFACT: ${{ inputs.artifact }}
      run: |
        results="$RUNNER_TEMP/seatrial-results"
        rm -rf "$results"
        read -rd '' -a options <<< "$OPTIONS" || true
        if [ -e "$FINDINGS" ] || [ "$FINDINGS" != findings.toml ]; then options+=(--findings "$FINDINGS"); fi
        if [ -z "$TIME_LIMIT" ] && [[ ! "$OPTIONS" =~ --(time-limit|budget) ]]; then
          python="$(dirname "$(readlink -f "$(command -v seatrial)")")/python"
          limit='import sys; from seatrial.inputs.durations import seconds; print(f"{2 * seconds(sys.argv[1]) + 600:.0f}s")'
          TIME_LIMIT="$("$python" -I -c "$limit" "$BUDGET" 2> /dev/null)" || true  # The search reports a bad budget.
        fi
        if [ -n "$TIME_LIMIT" ]; then options+=(--time-limit "$TIME_LIMIT"); fi
        options+=(--resume "$RUNNER_TEMP/seatrial-learned-$ARTIFACT.json")
        status=0
        # The output quotes the nodes' logs, in which the runner must not obey a line such as ::error::.
        token="$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')"
        echo "::stop-commands::$token"
        trap 'printf "\n::%s::\n" "$token"' EXIT
        seatrial search --system "$SYSTEM" --budget "$BUDGET" --out "$results" --junit "$results.xml" "${options[@]}" \
          2>&1 > "$results.txt" | tee "$results.log" || status=$?
        [ ! -e "$results.xml" ] || mv "$results.xml" "$results/junit.xml"
        # A search that could not start has printed only an error.
        [ -s "$results.txt" ] || tail -n 20 "$results.log" > "$results.txt"
        cat "$results.txt"
        sed 's/^/    /' "$results.txt" >> "$GITHUB_STEP_SUMMARY"
        exit "$status"
    - name: Save the number of trials, even if the search has a finding
      if: always() && steps.learned.outputs.cache-primary-key
      uses: actions/cache/save@v6
      with:
        path: ${{ runner.temp }}/seatrial-learned-${{ inputs.artifact }}.json
        key: ${{ steps.learned.outputs.cache-primary-key }}
    - id: collect
      name: Collect the files to upload
      if: always() && inputs.install-only != 'true'
      shell: bash
      run: |
        upload="$RUNNER_TEMP/seatrial-upload"
        rm -rf "$upload" && mkdir "$upload"
        cd "$RUNNER_TEMP/seatrial-results" 2> /dev/null || exit 0
        # An artifact cannot have these characters in a file's name, so such files go into an archive.
        rejected=$'*[":<>|*?\r\n]*'
        without_data=(--ignore-failed-read --no-wildcards-match-slash --exclude='nodes/*/data')
        tar "${without_data[@]}" --exclude="$rejected" -cf - . | tar -xf - -C "$upload"
        find . -regex '.*/nodes/[^/]*/data' -prune -o -name "$rejected" -prune -print0 > "$upload.list" || true
        if [ -s "$upload.list" ]; then tar "${without_data[@]}" -czf "$upload/other-files.tar.gz" --null -T "$upload.list"; fi
    - name: Upload the reports and bundles
      if: always() && inputs.install-only != 'true'
      uses: actions/upload-artifact@v7
      with:
        name: ${{ inputs.artifact }}
        include-hidden-files: true
        path: ${{ runner.temp }}/seatrial-upload
