# Two commands do everything: `make demo` and `make test`.  PYTHON names the interpreter (3.11 or newer).
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
STAMP := $(VENV)/.installed
# Some images set it; here it would have each of the thousands of processes that tests start compile what it imports.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help install demo check lint linters test plain lowest-versions scenarios scenarios-sim flakes fuzz bench bench-bugs bench-kafka compiled docs tutorial stress-guide lock clean nightly mutation

# The first group has the targets with `##`, and the second those with `###`.
help:
	@sed -nE 's/^([a-z-]+):.* ## /\1\t/p' $(MAKEFILE_LIST) | expand -t 18
	@printf '.ci/run\tthe demo, the quick tests and a draw of the others, in 25 minutes; see .ci/run --help\n' | expand -t 18
	@printf '\nLess often:\n'
	@sed -nE 's/^([a-z-]+):.* ### /\1\t/p' $(MAKEFILE_LIST) | expand -t 18

$(STAMP): pyproject.toml requirements.lock
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' || \
		{ echo "seatrial needs Python 3.11 or newer: make PYTHON=python3.11 ..." >&2; exit 1; }
	test -x $(BIN)/python || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements.lock -e '.[dev]'
	touch $(STAMP)

install: $(STAMP) ### make .venv and install seatrial in it

demo: $(STAMP)   ## a sound 3-node cluster passes; then a flaky test and a search each show a bug, and a fix is verified
	$(BIN)/seatrial run --system builtin --workload log,kv --faults partition,kill,pause --duration 12s --seed 7
	$(BIN)/python scripts/readme_story.py

lint: linters    ### the linters and the rules for the structure of the source
	$(BIN)/pytest -q tests/tidy/test_tidy.py

linters: $(STAMP) ### ruff, clang-format and mypy --strict
	$(BIN)/ruff check --quiet .
	$(BIN)/ruff format --quiet --check .
	find src -name '*.[ch]' -exec $(BIN)/clang-format --dry-run --Werror {} +
	$(BIN)/mypy

check: lint      ## lint, types and the tests that start no process
	$(BIN)/pytest -q -n 2 --dist worksteal -m 'not slow and not full and not external'

# There are more workers than cores, because tests of real processes spend half of their time waiting.
test: $(STAMP)   ## the quick tests, real processes included (about 4 minutes on two cores)
	$(BIN)/python -m pytest -q -n 3 --dist worksteal -m 'not full and not external' $(ARGS)

plain: $(STAMP)  ### tests of real processes on what a plain `pip install` of the wheel gives, outside the checkout
	PYTHON=$(abspath $(BIN)/python) scripts/test-plain-install.sh

lowest-versions: $(STAMP) ### trials and the pytest plugin with the lowest declared version of each dependency
	scripts/test-lowest-versions.sh

scenarios: scenarios-sim ### the scenario suites: in the simulator with 20 seeds, then the real ones on processes
	$(BIN)/pytest -q -n 2 tests/server/scenarios -m real --cluster-env=local

scenarios-sim: $(STAMP) ### the scenario suites in the simulator, each scenario with 20 seeds; SCENARIOS selects files
	$(BIN)/pytest -q -n 3 --dist loadfile --timeout 900 tests/server/scenarios/$(SCENARIOS) -m 'not slow and not external' --cluster-env=sim --flake-hunt=20 $(ARGS)

flakes: scenarios-sim ### that, and 20 runs of every real one on processes (over an hour)
	$(BIN)/pytest -q -n 2 tests/server/scenarios -m real --cluster-env=local --flake-hunt=20

fuzz: $(STAMP)   ### damaged inputs against the Kafka listener, the Raft listener and the history readers
	$(BIN)/python tests/server/fuzz/campaign.py --target kafka --inputs 8000000
	$(BIN)/python tests/server/fuzz/campaign.py --target raft --inputs 2000000
	$(BIN)/python tests/checkers/damaged_histories.py

mutation: $(STAMP) ### plant one-line bugs in the code that decides verdicts; the quick tests must detect 90 % of them
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c requirements.lock -e '.[dev,mutation]'
	$(BIN)/python scripts/mutation.py $(ARGS)

SEARCH_BENCHMARKS := %bugs.py %_findings.py %/planted.py %/search_speed.py %/states.py benchmarks/sound_%
bench: $(STAMP)  ### all benchmarks but those of whole searches, which take hours
	for b in $(filter-out $(SEARCH_BENCHMARKS),$(wildcard benchmarks/[a-z]*.py)); do echo "== $$b"; $(BIN)/python $$b || exit 1; done

bench-bugs: $(STAMP) ### reproduce every known bug, and search the simulator for every mutant
	$(BIN)/python benchmarks/known_bugs.py
	$(BIN)/seatrial sim --mutant all

bench-kafka: $(STAMP) ### our server and Apache Kafka side by side (needs java, and mvn the first time; over an hour)
	$(BIN)/python benchmarks/kafka/run.py

compiled: $(STAMP) ### build the hot path with mypyc into .venv-compiled, and run the tests there
	SEATRIAL_COMPILE=1 $(BIN)/python -m pip wheel --quiet --no-deps -w .venv-compiled/dist .
	test -x .venv-compiled/bin/python || $(BIN)/python -m venv .venv-compiled
	.venv-compiled/bin/python -m pip install --quiet --disable-pip-version-check -c requirements.lock -e '.[dev]'
	.venv-compiled/bin/python -m pip uninstall --quiet --yes seatrial
	.venv-compiled/bin/python -m pip install --quiet --force-reinstall --no-deps .venv-compiled/dist/seatrial-*.whl
	.venv-compiled/bin/python -c 'import seatrial.server.raft.node as node; assert node.__file__.endswith(".so"), node.__file__'
	.venv-compiled/bin/pytest -q -n 4 --dist worksteal -m 'not external'

docs:            ### build the manual into site/ with MkDocs, failing on broken links
	test -x .venv-docs/bin/python || $(PYTHON) -m venv .venv-docs
	.venv-docs/bin/python -m pip install --quiet --disable-pip-version-check -c requirements.lock mkdocs-material
	.venv-docs/bin/mkdocs build --strict

nightly:         ### the long runs that are due (hours)
	.ci/run --long due

tutorial: $(STAMP) ### run the commands of the tutorial
	$(BIN)/python scripts/readme_story.py tutorial

stress-guide: $(STAMP) ### run the commands of the guide to `stress`
	$(BIN)/python scripts/readme_story.py stress

lock: $(STAMP)   ### resolve requirements.lock again from pyproject.toml
	$(BIN)/python -m pip install --quiet uv
	$(BIN)/uv pip compile --quiet --universal --python-version 3.11 --no-emit-package seatrial --all-extras pyproject.toml -o requirements.lock

clean:           ### remove .venv and caches
	rm -rf $(VENV) .venv-compiled .venv-docs site .mypy_cache .ruff_cache .pytest_cache .hypothesis
