# Everyday commands: "make" alone lists them.

PYTHON ?= python3
# An explicit PYTHON replaces the one that .venv was made with; the default keeps it.
NAMED := $(if $(filter-out file,$(origin PYTHON)),named)
BIN := .venv/bin
# Without cached bytecode, every program would be recompiled each time it starts.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
# What .ci/install has put there comes first.
export PATH := $(CURDIR)/build/programs/usr/bin:$(PATH)
# Runs parts, or whole tiers of them. tools/checks/parts.py defines both.
CHECKS := $(BIN)/python -m tools.checks
# These parts are also targets.
PART_TARGETS := units live-smoke live coverage others teaching browser slow simulated windows
.PHONY: $(PART_TARGETS) help demo bench quick test test-slow check release-check bytecode format format-check lint types layers tests attacks failover celery applications containers surroundings wheels portable proof one-value docs site screenshots lock newest oldest pythons clean runtime-venv docs-venv test-venv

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
	@$(BIN)/python -m tools.patroni.failover

celery: test-venv  ## count Celery's tasks through a killed master, and a Django project's through an outage and killed replicas
	@$(BIN)/python -m tools.celery.failover
	@$(BIN)/python -m tools.celery.django_play $(ARGS)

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
	@$(CHECKS) types quick-tests format-check lint layers

test: bytecode  ### install into .venv and run the quick checks
	@$(CHECKS) test

test-slow: bytecode build/uv  ## run what CI runs after make test
	@$(CHECKS) test-slow

check: bytecode build/uv  ### run everything that CI runs; PARTS="live browser" selects some
	@$(CHECKS) $(or $(PARTS),test test-slow)

release-check: bytecode build/uv  ## install what a release is checked with, and run what is due of all that CI leaves out, as root; PARTS="windows" selects some
	@bash .ci/install release </dev/null || echo "Not everything could be installed, so some parts may not run."
	@$(CHECKS) $(or $(PARTS),release-check)

$(PART_TARGETS): test-venv
	@$(CHECKS) $@

attacks: test-venv  ## explore exhaustively, test the random simulator, and find every planted bug
	@$(CHECKS) searches search-sample

# Otherwise the parts that start together would each compile the project, Twisted and pytest.
bytecode: test-venv
	@$(BIN)/pytest --collect-only --quiet tests/live/redis/test_redis.py tests/simulation/test_plan.py >/dev/null || :

format: test-venv  ### format the code and apply the linter's fixes
	$(BIN)/ruff check --fix-only --quiet .
	$(BIN)/ruff format .

format-check: test-venv  ## check the format of the code
	$(BIN)/ruff format --check .

lint: test-venv  ## check the code against the rules in pyproject.toml
	$(BIN)/ruff check .

types: test-venv  ## check the types
	$(BIN)/mypy
	$(BIN)/mypy --cache-dir=.mypy_cache/windows --platform=win32 --follow-imports=silent src/multipaxos/system/windows.py src/multipaxos/system/files.py
	MYPYPATH=example $(BIN)/mypy --cache-dir=.mypy_cache/example example

layers: test-venv  ## check who imports whom
	$(BIN)/lint-imports --no-cache --no-logo

tests: test-venv  ### run the tests only; ARGS="-k lease" selects some
	$(BIN)/pytest $(ARGS)

proof: test-venv  ## prove the protocol's rules safe, and show that each is needed; make check does too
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
	@sh tools/try-versions.sh $(PYTHON) newest build/newest
	build/newest/bin/pytest $(ARGS)

oldest: build/uv  ## run the tests with the oldest versions that pyproject.toml allows, in build/oldest
	@sh tools/try-versions.sh $(PYTHON) oldest build/oldest
	build/oldest/bin/pytest $(ARGS)

pythons: test-venv build/uv  ## replay the same links with the oldest and the newest Python, and compare them
	@$(BIN)/python -m tools.fuzz.pythons --uv build/uv/bin/uv $(or $(ARGS),3.11 3.15)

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
