name: Seatrial
description: Stress your tests, search a distributed system for bugs by injecting faults, or only install Seatrial.
inputs:
  system:
    description: >-
      The system to search. It is a TOML file, FILE.py:NAME, or a name from `seatrial list systems`.
      Set exactly one of system, stress, merge and install-only.
    default: ""
  stress:
    description: The command of the tests to stress, such as `go test ./...`. It may have quotes, but no shell runs it.
    default: ""
  merge:
    description: A pattern for the artifacts of the shards to merge, such as `stress-*`.
    default: ""
  shard:
    description: The part of the work that this job does, such as 2/4.
    default: ""
  install-only:
    description: >-
      If true, the action only puts `seatrial` on the PATH of the later steps, which can run `go test` or `cargo test`.
    default: "false"
  findings:
    description: The findings.toml of earlier jobs, whose failures are tried first. The default file need not exist.
    default: findings.toml
  budget:
    description: The time for which the search starts new trials.
    default: 5m
  time-limit:
    description: >-
      The time within which the command ends and writes its reports. Set it below the job's own timeout.
      The default of a search is twice the budget, plus ten minutes.
    default: ""
  options:
    description: More options for the command, separated by spaces.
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
    value: ${{ steps.install.outputs.temp }}/seatrial-results
runs:
  using: composite
  steps:
    - id: check
      name: Check the inputs
      shell: bash
      env:
        SYSTEM: ${{ inputs.system }}
        STRESS: ${{ inputs.stress }}
        MERGE: ${{ inputs.merge }}
        INSTALL_ONLY: ${{ inputs.install-only == 'true' }}
      run: |
        # A job whose input is empty by mistake must not pass without a test.
        chosen="${SYSTEM:+x}${STRESS:+x}${MERGE:+x}"
        if [ "$INSTALL_ONLY" = true ]; then chosen+=x; fi
        if [ "$chosen" != x ]; then
          echo "::error::set exactly one of the inputs system, stress, merge and install-only"
          exit 64
        fi
    # Unlike those of actions/setup-python, the interpreters of uv run in any container, and need no LD_LIBRARY_PATH.
    - id: uv
      uses: astral-sh/setup-uv@v7
      with:
        enable-cache: false
        add-problem-matchers: false
        ignore-empty-workdir: true
    - id: install
      name: Install Seatrial
      shell: bash
      env:
        UV: ${{ steps.uv.outputs.uv-path }}
        PYTHON: "3.12"
        PACKAGES: ${{ inputs.packages }}
      run: |
        read -rd '' -a packages <<< "$PACKAGES" || true
        "$UV" venv --quiet --no-config --no-project --allow-existing --seed --python "$PYTHON" "$RUNNER_TEMP/seatrial-venv"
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
        # In a container, the expression runner.temp is a path of the host.
        echo "temp=$RUNNER_TEMP" >> "$GITHUB_OUTPUT"
    - id: namespaces
      name: Allow the user namespaces that the engine requires
      shell: bash
      run: |
        setting=kernel.apparmor_restrict_unprivileged_userns
        # A self-hosted runner outlives the job, so only its owner changes its settings.
        if [ "$RUNNER_ENVIRONMENT" != github-hosted ]; then exit 0; fi
        if [ "$(sysctl -n "$setting" 2> /dev/null)" = 1 ] && ! sudo -n sysctl -w "$setting=0"; then
          echo "::warning::$setting could not be set to 0, so stress, netns and exact replay may be unavailable"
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
      if: inputs.system != ''
      uses: actions/cache/restore@v6
      with:
        path: ${{ steps.install.outputs.temp }}/seatrial-learned-${{ inputs.artifact }}.json
        key: seatrial-learned-${{ inputs.artifact }}-${{ inputs.system }}-${{ hashFiles(inputs.system) }}-${{ github.run_id }}-${{ github.run_attempt }}
        restore-keys: seatrial-learned-${{ inputs.artifact }}-${{ inputs.system }}-${{ hashFiles(inputs.system) }}-
    - name: Download the results of the shards
      if: inputs.merge != ''
      uses: actions/download-artifact@v8
      with:
        pattern: ${{ inputs.merge }}
        path: ${{ steps.install.outputs.temp }}/seatrial-shards-${{ inputs.artifact }}
    - id: test
      name: Run Seatrial
      if: inputs.install-only != 'true'
      shell: bash
      env:
        SYSTEM: ${{ inputs.system }}
        STRESS: ${{ inputs.stress }}
        SHARD: ${{ inputs.shard }}
        FINDINGS: ${{ inputs.findings }}
        BUDGET: ${{ inputs.budget }}
        TIME_LIMIT: ${{ inputs.time-limit }}
        OPTIONS: ${{ inputs.options }}
        ARTIFACT: ${{ inputs.artifact }}
      run: |
        results="$RUNNER_TEMP/seatrial-results"
        rm -rf "$results"
        read -rd '' -a options <<< "$OPTIONS" || true
        if [ -n "$SYSTEM" ] && [ -z "$TIME_LIMIT" ] && [[ ! "$OPTIONS" =~ --(time-limit|budget) ]]; then
          python="$(dirname "$(readlink -f "$(command -v seatrial)")")/python"
          limit='import sys; from seatrial.inputs.durations import seconds; print(f"{2 * seconds(sys.argv[1]) + 600:.0f}s")'
          TIME_LIMIT="$("$python" -I -c "$limit" "$BUDGET" 2> /dev/null)" || true  # The search reports a bad budget.
        fi
        if [ -n "$SYSTEM$STRESS" ]; then
          if [ -e "$FINDINGS" ] || [ "$FINDINGS" != findings.toml ]; then options+=(--findings "$FINDINGS"); fi
          if [ -n "$TIME_LIMIT" ]; then options+=(--time-limit "$TIME_LIMIT"); fi
          if [ -n "$SHARD" ]; then options+=(--shard "$SHARD"); fi
        fi
        if [ -n "$SYSTEM" ]; then
          command=(search --system "$SYSTEM" --budget "$BUDGET")
          options+=(--resume "$RUNNER_TEMP/seatrial-learned-$ARTIFACT.json")
        elif [ -n "$STRESS" ]; then
          command=(stress)
          xargs printf '%s\0' -- <<< "$STRESS" > "$results.words"  # xargs removes the quotes, and expands nothing.
          mapfile -d '' -O "${#options[@]}" options < "$results.words"
        else
          command=(merge)
          # A single artifact gets no directory of its own.
          shopt -s nullglob
          for result in "$RUNNER_TEMP/seatrial-shards-$ARTIFACT"/{,*/}{search,stress}.jso[n]; do
            options+=("$(dirname "$result")")
          done
        fi
        # Seatrial writes its own annotations and summary, and lets no text that it quotes command the runner.
        status=0
        { seatrial "${command[@]}" --out "$results" --junit "$results.xml" "${options[@]}" 2>&1 >&3 |
          tee "$results.log" >&2; } 3>&1 || status=$?
        [ ! -e "$results.xml" ] || mv "$results.xml" "$results/junit.xml"
        # A command that could not start has printed only an error.
        [ -s "$GITHUB_STEP_SUMMARY" ] || tail -n 20 "$results.log" | sed 's/^/    /' >> "$GITHUB_STEP_SUMMARY"
        exit "$status"
    - name: Save the number of trials, even if the search has a finding
      if: always() && steps.learned.outputs.cache-primary-key
      uses: actions/cache/save@v6
      with:
        path: ${{ steps.install.outputs.temp }}/seatrial-learned-${{ inputs.artifact }}.json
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
        path: ${{ steps.install.outputs.temp }}/seatrial-upload
