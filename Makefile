# Two commands do all the set-up: `make demo` runs the main job, `make test` passes the tests. Each makes .venv itself.
SHELL := /bin/bash
# The first of these that is 3.11 or newer.
PYTHON ?= $(shell for one in python3 python3.11 python3.12 python3.13 python3.14; do \
	$$one -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && { echo $$one; break; }; done)
VENV := .venv
BIN := $(VENV)/bin
RUNS := $(VENV)/.runs
STAMP := $(VENV)/.installed
COMPILED := $(VENV)/.compiled
SITE_VENV := $(VENV)/site
SITE_STAMP := $(SITE_VENV)/.installed
PYTEST_ARGS ?=
# Tests wait for real daemons much of the time, so more of them than processors run side by side.
TESTERS ?= 6
SEEDS ?= 200
FEATURES ?= random
PLANTS ?= all
JOBS ?= 2
MINUTES ?= 10
# The tests that `coverage` runs, in two processes.
LOGIC_TESTS := tests/raft tests/plan tests/ports/volumes/test_procedures.py
TRANSPORT_TESTS := tests/wire tests/runtime tests/sim/test_seeds.py tests/sim/test_port_forward.py tests/sim/test_audit.py
PYTHONS ?= $(shell for minor in 11 12 13 14 15; do if python3.$$minor -c '' 2>/dev/null; then echo python3.$$minor; fi; done)

# Each daemon that a test starts would compile the whole package without bytecode, half a second of a processor.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: .coverage.logic .coverage.transport demo test test-all quick slow pythons check format lint types layers unit fuzz simulate plants chaos disks machines journey guides site ssh releases backups differential applications servers coverage bench bench-report package install-check clean

demo: $(RUNS)
	$(BIN)/python -m swarm.commands.local.demo

test: $(STAMP)
	$(MAKE) -j 2 check $(COMPILED)
	$(MAKE) quick

# Every test, with all examples of each property.
test-all: $(STAMP)
	$(MAKE) test
	$(MAKE) slow
	$(MAKE) coverage

check: lint types layers

lint: $(STAMP)
	$(BIN)/ruff format --check swarm tests benchmarks packaging
	$(BIN)/ruff check swarm tests benchmarks packaging

types: $(STAMP)
	$(BIN)/mypy

layers: $(STAMP)
	$(BIN)/lint-imports

unit: $(STAMP)
	$(BIN)/python -m pytest -n $(TESTERS) --dist loadfile $(PYTEST_ARGS)

# The tests of `make test`: all but the slow ones (tests/order.py), with a fifth of the examples of each property.
quick: $(STAMP)
	$(BIN)/python -m pytest -n 3 --dist loadfile -m 'not slow' --hypothesis-profile quick $(PYTEST_ARGS)

# The slow tests, and the properties with all of their examples. `coverage` runs those that this target ignores.
slow: $(STAMP)
	$(BIN)/python -m pytest -n $(TESTERS) --dist loadfile -m 'slow or hypothesis' \
		$(addprefix --ignore ,$(LOGIC_TESTS) $(TRANSPORT_TESTS)) $(PYTEST_ARGS)

# The quick tests and the demo on each of these Pythons, which may be paths. Each gets its own packages in .venv-pythons.
pythons:
	@[ -n "$(PYTHONS)" ] || { echo 'no python3.11 or newer is in the PATH; set PYTHONS="/path/to/python3.13 ..."' >&2; exit 1; }
	@for one in $(PYTHONS); do \
		version=$$($$one -c 'import sys; print("%d.%d" % sys.version_info[:2])') && echo "Python $$version: $$one" && \
		$(MAKE) --no-print-directory quick demo PYTHON=$$one VENV=.venv-pythons/$$version || exit 1; \
	done

# The long forms of what `make slow` does briefly: SEEDS clusters under a seed; MINUTES of faults for real daemons.
simulate: $(STAMP)
	$(BIN)/python -m tests.sim 1 --seeds $(SEEDS) --jobs $(JOBS) --minutes 1.5 --features $(FEATURES)

# Random input for every decoder of what peers, clients and files bring.
fuzz: $(STAMP)
	$(BIN)/python -m tests.fuzz --minutes $(MINUTES)

# Every bug that is planted on purpose must be found, and the seed that finds it must pass without it.
plants: $(STAMP)
	$(BIN)/python -m tests.sim --plant $(PLANTS) --nodes 3,2 --minutes 1 --jobs $(JOBS)

chaos: $(STAMP)
	$(BIN)/python -m pytest tests/chaos/test_random.py --chaos-minutes $(MINUTES)

# Random volume transfers and power losses on ext4, XFS and btrfs, SEEDS on each. Needs root, xfsprogs and btrfs-progs.
disks: $(STAMP)
	$(BIN)/python -m pytest -q tests/ports/storage/test_file_systems.py --require=ext4,xfs,btrfs --disk-seeds=$(SEEDS)

# Debian 11, 12, 13 and sid, and several firewalls, as one cluster. Root, and half an hour the first time.
machines: $(STAMP)
	$(BIN)/python -m tests.lab.distributions

# Executes docs/tutorial.md and the README's HTTPS example on lab machines. Needs root, debootstrap, nft, ssh and micromamba.
journey: $(STAMP)
	$(BIN)/python -m tests.lab.journey

# Executes the other guides of the manual in the same way. GUIDES can select some, such as `volumes backups`.
guides: $(STAMP)
	$(BIN)/python -m tests.lab.journey $(or $(GUIDES),guides)

# The manual as a searchable site, in build/site. A broken link fails the build.
site: $(SITE_STAMP)
	$(SITE_VENV)/bin/zensical build --clean --strict

# The commands that work over SSH, on lab machines with real sshd. Needs root, debootstrap, nft, ssh and what `package` needs.
# SCENARIOS can select files tests/lab/ssh/scenario_NAME.py by their NAME.
ssh: $(STAMP)
	$(BIN)/python -m tests.lab.ssh check $(SCENARIOS)

# Fifty good and bad releases of two sites on three lab machines, under requests. Needs root, debootstrap and curl.
releases: $(STAMP)
	$(BIN)/python -m tests.lab.releases

# Mistakes with backups on two lab machines, with PostgreSQL and restic. Needs root, debootstrap and restic.
backups: $(STAMP)
	$(BIN)/python -m tests.careless 1 --seeds 4 --jobs 2 --story backups

# Small projects under `docker compose up` and on two nodes, compared. Needs root, Docker Engine and docker-compose.
# PROJECTS can select projects, such as `file data`.
differential: $(STAMP)
	$(BIN)/python -m tests.lab.differential $(PROJECTS)
# WordPress, Gitea and Miniflux are imported from Docker Compose, updated, drained and restored. Needs root, debootstrap and micromamba.
applications: $(STAMP)
	$(BIN)/python -m tests.lab.applications

# The Debian package on an emulated server with systemd: reboots, power cuts, an upgrade. Needs root and micromamba, and installs QEMU.
# STEPS can select steps, such as `reboot memory`.
servers: $(STAMP)
	$(BIN)/python -m tests.lab.qemu $(STEPS)

# Line and branch coverage of the decision logic and the transport, per package, from their tests and a few simulated clusters.
coverage: $(STAMP)
	$(MAKE) -j 2 .coverage.logic .coverage.transport
	$(BIN)/python -m coverage combine -q .coverage.logic .coverage.transport
	$(BIN)/python -m coverage json -q -o - | $(BIN)/python -m tests.covered

.coverage.logic: COVERING := $(LOGIC_TESTS)
.coverage.transport: COVERING := $(TRANSPORT_TESTS)
.coverage.logic .coverage.transport: $(STAMP)
	$(BIN)/python -m coverage run --data-file $@ -m pytest -q $(COVERING)

format: $(STAMP)
	$(BIN)/ruff format swarm tests benchmarks packaging
	$(BIN)/ruff check --fix swarm tests benchmarks packaging

bench: $(STAMP)
	$(BIN)/python -m benchmarks

# Measures the figures of docs/benchmarks.md and writes them into the page. Needs root, the peers and an idle machine.
bench-report: $(STAMP)
	$(BIN)/python -m benchmarks.report

# A wheel, an archive with its own Python, and a Debian package, into dist/.
package:
	PYTHON="$(PYTHON)" packaging/build

# Installs the files of `make package`, and a Git URL, and runs the README's first example with each. Needs root and debootstrap.
# INSTALL_ARGS can select formats, such as `--dist DIRECTORY deb`, or add `--upgrade-from OLD.deb`.
install-check: $(STAMP)
	$(BIN)/python -m tests.packaging $(INSTALL_ARGS)

$(BIN)/python:
	@command -v "$(PYTHON)" >/dev/null || { echo "swarm needs Python 3.11 or newer; set PYTHON=/path/to/python3" >&2; exit 1; }
	$(PYTHON) -m venv $(VENV) || { echo "python3-venv is missing: apt-get install python3-venv" >&2; exit 1; }

# What the program itself needs. Its modules are compiled when they are imported, since most never are.
$(RUNS): pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile -c constraints.txt -e .
	@touch $@

$(STAMP): pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --disable-pip-version-check -c constraints.txt -e '.[dev]'
	@touch $(RUNS) $@

# The site generator has its own environment, so that its requirements do not constrain the program's.
$(SITE_STAMP): Makefile | $(BIN)/python
	$(BIN)/python -m venv $(SITE_VENV)
	$(SITE_VENV)/bin/python -m pip install --quiet --disable-pip-version-check zensical==0.1.6
	@touch $@

# Pytest compiles all tests the first time, and each tester would do so for itself. This runs beside mypy, which uses one
# processor. Tests that cannot be imported are told by `unit`.
$(COMPILED): $(STAMP)
	@$(BIN)/python -m pytest --collect-only -q >/dev/null 2>&1 || true
	@touch $@

clean:
	rm -rf $(VENV) .venv-pythons .mypy_cache .ruff_cache .pytest_cache .hypothesis *.egg-info
