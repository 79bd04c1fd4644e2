# Two commands do all the set-up: `make demo` runs the main job, `make test` passes the tests. Each makes .venv itself.
SHELL := /bin/bash
# The first of these that is 3.11 or newer.
PYTHON ?= $(shell for one in python3.15 python3 python3.14 python3.13 python3.12 python3.11; do \
	$$one -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && { echo $$one; break; }; done)
VENV := .venv
BIN := $(VENV)/bin
RUNS := $(VENV)/.runs
STAMP := $(VENV)/.installed
SITE_VENV := $(VENV)/site
SITE_STAMP := $(SITE_VENV)/.installed
PYTEST_ARGS ?=
SOURCES := swarm tests benchmarks examples packaging

# Each daemon that a test starts would compile the whole package without bytecode, half a second of a processor.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: demo test test-all soak unit check lint format site bench bench-report package clean

demo: $(RUNS)
	$(BIN)/python -m swarm.commands.local.demo

# The cheap tests, with a fifth of the examples of each property, and one real cluster. Needs neither root nor Docker.
test: lint
	$(BIN)/python -m pytest -n auto --maxprocesses 8 --quick --hypothesis-profile quick $(PYTEST_ARGS)

# Every suite once. Needs root and micromamba on Debian, and installs the other tools. STEPS can select steps.
test-all:
	.ci/full $(STEPS)

# QEMU, the version matrices and many seeds. After an interruption or a failure, it continues with what has not passed.
soak:
	.ci/soak $(STEPS)

# The tests that PYTEST_ARGS selects, one at a time. Those whose needs this machine does not meet are skipped.
unit: $(STAMP)
	$(BIN)/python -m pytest $(PYTEST_ARGS)

check: lint
	$(BIN)/mypy
	$(BIN)/lint-imports

lint: $(STAMP)
	$(BIN)/ruff format --check $(SOURCES)
	$(BIN)/ruff check $(SOURCES)

format: $(STAMP)
	$(BIN)/ruff format $(SOURCES)
	$(BIN)/ruff check --fix $(SOURCES)

# The manual as a searchable site, in build/site. A broken link fails the build.
site: $(SITE_STAMP)
	$(SITE_VENV)/bin/zensical build --clean --strict

bench: $(STAMP)
	$(BIN)/python -m benchmarks

# Measures the figures of docs/benchmarks.md and writes them into the page. Needs root, the peers and an idle machine.
bench-report: $(STAMP)
	$(BIN)/python -m benchmarks.report

# A wheel, an archive with its own Python, and a Debian package, into dist/.
package:
	PYTHON="$(PYTHON)" packaging/build

$(BIN)/python:
	@command -v "$(PYTHON)" >/dev/null || { echo "swarm needs Python 3.11 or newer; set PYTHON=/path/to/python3" >&2; exit 1; }
	$(PYTHON) -m venv $(VENV) || { echo "python3-venv is missing: apt-get install python3-venv" >&2; exit 1; }

# What the program itself needs. Its modules are compiled when they are imported, since most never are.
$(RUNS): pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile -c constraints.txt -e .
	@touch $@

$(STAMP): pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile -c constraints.txt -e '.[dev]'
	@touch $(RUNS) $@

# The site generator has its own environment, so that its requirements do not constrain the program's.
$(SITE_STAMP): Makefile | $(BIN)/python
	$(BIN)/python -m venv $(SITE_VENV)
	$(SITE_VENV)/bin/python -m pip install --quiet --disable-pip-version-check zensical==0.1.9
	@touch $@

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis *.egg-info
