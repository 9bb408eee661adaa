# Two commands do everything on a fresh machine (git, Python 3.11, make): `make demo` and `make test`.
PYTHON ?= $(shell command -v python3.11 || command -v python3)
BIN := .venv/bin
STAMP := .venv/.made
# The tests start thousands of processes: their modules are compiled once, not by each.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: help env demo test lint quick unit long sim sim-shop fuzz fuzz-decoders coverage model edges web mutants bench-smoke bench map drill lowest compat clean

help:  ## what can be made
	@sed -n 's/^\([a-z-]*\):.*## /\1: /p' Makefile | column -t -s: -l 2

env: $(STAMP)  ## the environment alone, every package pinned by version and hash

$(STAMP): constraints.txt pyproject.toml
	$(PYTHON) -m venv .venv
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --require-hashes -r constraints.txt
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation -e .
	touch $(STAMP)

demo: env  ## three real replicas, 6,919 real orders, the leader killed in the middle
	$(BIN)/shop demo

lint: env  ## format, lint and types
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy

QUICK := tests/unit/paxos tests/unit/wire tests/unit/apply tests/unit/client tests/verification/scenarios
quick: env  ## for the edit loop: the protocol, codec, applier and client tests, without lint or replica processes
	$(BIN)/python -m pytest -q -n 2 $(QUICK) -m "not long and not processes"

TESTS := $(BIN)/python -m pytest -n 3 --dist loadgroup tests
unit: env  ## the tests, real processes and power cuts included, but for those that take longest
	$(TESTS) -m "not long"

long: env  ## the tests that take longest: more of the same faults, and whole lives of clusters
	$(TESTS) -m long

SEEDS := 0:2000
sim: env  ## the simulator over 2,000 seeds; `make test` runs 500 of them
	$(BIN)/replog sim --seeds $(SEEDS)

sim-shop: env  ## the shop in the simulator, its invariants asked on every replica
	$(BIN)/replog sim --seeds 0:200 --state-machine shop_sm:Shop

fuzz: env  ## messages of every kind against running drivers, and a thousand lives of bare replicas: some minutes
	FUZZ_EXAMPLES=1000 $(BIN)/python -m pytest -q tests/verification/fuzz

fuzz-decoders: env  ## ten million inputs to every decoder of bytes from outside: ten minutes
	$(BIN)/python -m tests.verification.fuzz.decoders

test: SEEDS := 0:500
test: lint unit sim sim-shop  ## everything that must pass: some ten minutes on two cores

COVERING := tests/unit/paxos tests/unit/apply tests/unit/client tests/verification/scenarios tests/unit/node/driver/test_driver.py
coverage: env  ## branches and statements of the core, the Applier, the driver and the client's session: 95 % of each
	$(BIN)/python -m coverage run --source replog/paxos,replog/apply,replog/client,replog/node -m pytest -q $(COVERING)
	$(BIN)/python -m tests.repository.covered

model: env  ## the TLA+ model of docs/tla: every instance, and each rule left out in turn; skipped without Java
	$(BIN)/python -m tests.verification.model

edges: env  ## hostile names, arguments, environments, descriptors, disks and streams against the real commands
	$(BIN)/python -m tests.system.edges

web: env  ## the shop in Chromium while its processes are killed, and its API against schemathesis: some minutes
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --require-hashes -r constraints-web.txt
	$(BIN)/python -m pytest -q tests/system/web

mutants: env  ## known bugs of the protocol, the client, the edges and the journal, each of which the checks must catch
	$(BIN)/python -m tests.verification.mutants --kept .mutants

bench-smoke: env  ## every measurement, and every system that is installed beside us, for a moment
	BENCH_SMOKE=1 $(BIN)/python -m pytest -q tests/unit/bench/test_smoke.py

bench: env  ## measure this machine: throughput, latency, reads, failover, recovery
	$(BIN)/python -m bench all

map: env  ## regenerate the reference pages and the other tables that come from the code
	$(BIN)/python -m tests.repository.reference
	$(BIN)/python -m tests.repository.doc_tables --write

drill: env  ## a shop under load is saved, destroyed, restored to a moment, and compared to the cent: a minute
	$(BIN)/python -m tests.unit.backup.drill

lowest: env  ## the built wheel, outside the checkout, at the lowest allowed dependency versions: demo, CLI, TLS, web
	$(BIN)/python -m tests.repository.lowest

compat: env  ## compare interfaces and open real data of every released commit; needs the git history
	$(BIN)/python -m pytest -n 2 tests/system/compat/check_interface.py tests/system/compat/check_data.py --dist loadgroup

clean:  ## remove the environment and what tools left behind
	rm -rf .venv .mutants .mypy_cache .ruff_cache .pytest_cache .hypothesis .coverage*
