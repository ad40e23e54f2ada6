# Everyday commands: "make" alone lists them.

PYTHON ?= python3
# An explicit PYTHON replaces the one that .venv was made with; the default keeps it.
NAMED := $(if $(filter-out file,$(origin PYTHON)),named)
BIN := .venv/bin
# Without cached bytecode, every program would be recompiled each time it starts.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
# The tests that cover every branch of the algorithm. Coverage makes tests three times slower, so the others skip it.
ALGORITHM := tests/chain tests/commands tests/composable_paxos tests/internal_errors tests/paper tests/proxy/test_large_request_threads.py tests/proxy/test_memory.py tests/runtime/test_codec.py tests/runtime/test_early_votes.py \
	tests/runtime/test_rollback_detection.py tests/runtime/test_custom_machine.py tests/runtime/test_redis_replies.py tests/strategies \
	tests/scripting tests/test_composition.py tests/test_machines.py tests/waiting/test_watch.py
# They search for minutes.
ATTACKS := tests/exploration tests/simulation
# The tools that record and check runs.
SIMULATED := tests/invariants tests/trace
# What learners run: the course, the lab and the exercises; the example and the proof.
TEACHING := tests/attack tests/example tests/lab tests/practice tests/spec
# The search for costly requests.
COSTS := tests/commands/test_costs.py::test_a_command_pays_for_its_work_as_it_goes
# Campaigns of the recipes and of the fuzzer, and what builds and installs wheels.
SLOW := tests/fuzz tests/recipes/test_campaign.py tests/cli/test_install.py tests/packaging
# All other tests are unit tests, which "make test" runs unless they are marked slow.
NOT_UNITS := $(ATTACKS) $(SIMULATED) $(TEACHING) $(SLOW) tests/live tests/browser
# Runs pytest in $(1) processes. The tests of a file stay together, because they may share servers.
pytest_in_workers = $(BIN)/pytest --numprocesses=$(1) --dist=loadfile
ignoring = $(patsubst %,--ignore=%,$(1))
# A first look at real processes and sockets.
LIVE_SMOKE := tests/live/test_redis.py tests/live/test_proxy.py
WINDOWS := tests/live/test_windows.py
# Half a minute of tests: the algorithm and its strategies, following the paper clause by clause.
QUICK := tests/composable_paxos tests/paper tests/strategies tests/test_composition.py
# Each part of the check notes here what it skipped, and why.
SKIPPED := build/skipped.txt
# Keeps the output of parallel jobs apart. macOS has make 3.81, which lacks this option.
SYNC := $(if $(filter output-sync,$(.FEATURES)),--output-sync=target)
# Makes the targets $(2), $(1) at a time. List the longest first, so that no core is idle for long at the end.
together = mkdir -p $(dir $(SKIPPED)) && : >$(SKIPPED) && \
	SKIPPED_TESTS=$(abspath $(SKIPPED)) $(MAKE) --no-print-directory --jobs=$(1) $(SYNC) $(2) && \
	$(BIN)/python tools/tell-skipped.py $(SKIPPED)
.PHONY: help demo bench quick quick-tests test test-slow slow live-smoke check bytecode format format-check lint types layers tests coverage units others simulated teaching attacks live failover celery applications containers surroundings wheels portable windows browser proof one-value docs site screenshots lock newest oldest pythons clean runtime-venv docs-venv test-venv

# Prints each target whose comment begins with $(1).
list_targets = awk -F ':.* $(1) ' '/^[a-z-]+:.* $(1) / { printf "  make %-14s %s\n", $$1, $$2 }' Makefile

help:
	@echo "Everyday targets:"
	@$(call list_targets,###)
	@echo
	@echo "Other targets:"
	@$(call list_targets,##)

demo: runtime-venv  ### install into .venv and show three servers agreeing, failing and recovering
	@$(BIN)/multipaxos demo

bench: runtime-venv  ### run a short benchmark of three servers; ARGS="--failover" measures more
	@$(BIN)/multipaxos bench --seconds 2 --warm-up 0.5 $(ARGS)

failover: test-venv  ## start three PostgreSQL servers under Patroni, kill the primary, and count the rows
	@$(BIN)/python tools/patroni/failover.py

celery: test-venv  ## start three servers and Celery's workers, send tasks, kill the master, and count them
	@$(BIN)/python -m tools.celery.failover

applications: test-venv  ## run Django, RQ, BullMQ and others while the master is killed; ARGS="rq" selects some
	@$(BIN)/python -m tools.applications $(ARGS)

containers: runtime-venv  ## run the manual's files under Docker and Kubernetes, as root; ARGS="--help" shows more
	@$(BIN)/python -m tools.containers $(ARGS)

surroundings: test-venv build/uv  ## compare with the last release under gVisor, on slow disks and so on, as root; ARGS="--help" shows more
	@$(BIN)/python -m tools.surroundings $(ARGS)

wheels: runtime-venv  ## build multipaxos, multipaxos-client and composable-paxos into dist
	@for project in . packaging/multipaxos-client packaging/composable-paxos; do \
		(cd $$project && "$(CURDIR)/$(BIN)/python" -m hatchling build --target wheel --directory "$(CURDIR)/dist") || exit; \
	done

quick: test-venv  ### run a one-minute sanity check
	@$(MAKE) --no-print-directory --jobs=2 $(SYNC) types quick-tests format-check lint layers

quick-tests: test-venv
	$(BIN)/pytest --quiet $(QUICK)

test: test-venv  ### install into .venv and run the quick checks; the first failures show within seconds
	@$(MAKE) --no-print-directory --jobs=2 $(SYNC) bytecode format-check lint layers
	+@$(call together,2,units types live-smoke)

test-slow: test-venv  ### run the rest: coverage, real servers, the lab, random runs, explorations, the proof and the course
	@$(MAKE) --no-print-directory bytecode
	+@$(call together,2,live coverage attacks teaching others browser slow simulated)
	@# Wine is too slow beside other jobs.
	@$(MAKE) --no-print-directory windows

check: test  ### run everything that CI runs: test, and then test-slow
	@$(MAKE) --no-print-directory test-slow

# Otherwise the jobs that start together would each compile the project, Twisted and pytest.
bytecode: test-venv
	@$(BIN)/pytest --collect-only --quiet tests/live/test_redis.py tests/simulation/test_plan.py >/dev/null || :

format: test-venv  ### format the code and apply the linter's fixes
	$(BIN)/ruff check --fix-only --quiet .
	$(BIN)/ruff format .

format-check: test-venv  ## check the format of the code
	$(BIN)/ruff format --check .

lint: test-venv  ## check the code against the rules in pyproject.toml
	$(BIN)/ruff check .

types: test-venv  ## check the types
	$(BIN)/mypy
	$(BIN)/mypy --cache-dir=.mypy_cache/windows --platform=win32 --follow-imports=silent src/multipaxos/system/windows.py
	MYPYPATH=example $(BIN)/mypy --cache-dir=.mypy_cache/example example

layers: test-venv  ## check who imports whom
	$(BIN)/lint-imports --no-cache --no-logo

tests: test-venv  ### run the tests only; ARGS="-k lease" selects some
	$(BIN)/pytest $(ARGS)

coverage: test-venv  ## run the tests of the algorithm; require full branch coverage
	$(BIN)/coverage run -m pytest $(ALGORITHM) --deselect=$(COSTS)
	$(BIN)/coverage report

units: test-venv  ## run the unit tests that are not marked slow
	$(call pytest_in_workers,2) -m "not slow" $(call ignoring,$(NOT_UNITS))

others: test-venv  ## run the slow tests that no other target runs
	$(BIN)/pytest -m slow $(call ignoring,$(ALGORITHM) $(NOT_UNITS))

slow: test-venv
	$(BIN)/pytest $(COSTS) $(SLOW)

simulated: test-venv  ## run the tests of the invariants and of traces
	$(BIN)/pytest $(SIMULATED)

teaching: test-venv  ## run the tests of the example, the lab, the exercises, the course and the proof
	$(BIN)/pytest $(TEACHING)

attacks: test-venv  ## explore exhaustively, test the random simulator, and find every planted bug
	$(BIN)/pytest $(ATTACKS)

live: test-venv  ## run the tests with real processes and sockets
	@# They often wait, so there are more workers than cores.
	$(call pytest_in_workers,3) tests/live --ignore=$(WINDOWS)

live-smoke: test-venv
	$(BIN)/pytest $(LIVE_SMOKE)

windows: test-venv  ## run the example, the demo and join with Python for Windows, if there is Wine
	@# The demo takes minutes under Wine, and may need several attempts.
	$(BIN)/pytest -o time_limit=1200 -o faulthandler_timeout=1500 $(WINDOWS)

browser: test-venv  ## test the lab in a real browser, if there is one
	$(BIN)/pytest tests/browser

proof: test-venv  ## prove the protocol's rules safe, and show that each is needed; make test-slow does too
	@$(BIN)/python -m spec.proof

one-value: test-venv  ## prove that one instance of Paxos is safe; WITHOUT=RULE shows how it fails
	@$(BIN)/python -m spec.one_value $(if $(WITHOUT),--without $(WITHOUT))

site: docs

docs: docs-venv  ### put the manual, the story and the lab into build/site, for any web host
	@$(BIN)/python -m tools.site.make
	@$(BIN)/multipaxos lab --export build/site
	@$(BIN)/python -m tools.site.join

screenshots: test-venv  ## retake the pictures of the manual, if there is a browser
	$(BIN)/python -m tools.screenshots
	DJANGO_ADMIN_PICTURE=docs/pictures/django-admin.png $(BIN)/pytest tests/browser/test_django_admin.py

lock: build/uv  ## pin the newest versions in requirements/, which every other target installs
	@sh tools/lock.sh build/uv/bin/uv

newest: build/uv  ## run the tests with the newest version of everything, in build/newest
	@sh tools/try-versions.sh build/uv/bin/uv $(PYTHON) newest $(ARGS)

oldest: build/uv  ## run the tests with the oldest versions that pyproject.toml allows, in build/oldest
	@sh tools/try-versions.sh build/uv/bin/uv $(PYTHON) oldest $(ARGS)

pythons: test-venv build/uv  ## replay the same links with the oldest and the newest Python, and compare them
	@$(BIN)/python -m tools.fuzz.pythons --uv build/uv/bin/uv $(or $(ARGS),3.11 3.14)

portable: build/uv  ## list the dependencies that have no wheel, for each Python and system
	@$(PYTHON) tools/find-missing-wheels.py build/uv/bin/uv

build/uv:
	@$(PYTHON) -m venv $@.new
	@$@.new/bin/python -m pip install --quiet --disable-pip-version-check uv
	@mv $@.new $@

clean:  ### remove .venv and all that the tools left behind
	rm -rf .venv build dist htmlcov .coverage .coverage.* .hypothesis .import_linter_cache .mypy_cache .pytest_cache .ruff_cache
	find src tests -name __pycache__ -type d -prune -exec rm -rf {} +

runtime-venv:
	@sh tools/make-venv.sh $(PYTHON) "" $(NAMED)

docs-venv:
	@sh tools/make-venv.sh $(PYTHON) docs $(NAMED)

test-venv:
	@sh tools/make-venv.sh $(PYTHON) test $(NAMED)
