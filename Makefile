# Everything runs in a virtual environment of its own, made when there is none. Needs Python 3.11+ and make.
PYTHON ?= $(shell for p in python3 python3.14 python3.13 python3.12 python3.11; do \
  $$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$p && break; done)
VENV ?= .venv
BIN := $(VENV)/bin
TESTS ?= tests
MUTANTS ?=

.PHONY: demo test test-slow mutants fuzz foreign coverage check docs bench bench-full bench-wake bench-doors bench-years bench-scale bench-budget bench-flat soak counts generate verify lua wheel clean

demo: $(VENV)/.runtime ## run the main job on the embedded server
	$(BIN)/shampoo demo

test: $(VENV)/.all ## the fast tier, on every engine
	$(BIN)/python -m pytest -n auto --dist worksteal -m "not integration and not slow" $(TESTS)

test-slow: $(VENV)/.all ## the long tier
	$(BIN)/python -m pytest -m slow $(TESTS)

mutants: $(VENV)/.all ## plant faults and see that the tests find each; MUTANTS="NAME …" for some
	$(BIN)/python -m tests.system.mutants.run $(MUTANTS)

SECONDS ?= 60
fuzz: $(VENV)/.all ## look for bytes on which a parser fails, for SECONDS each
	$(BIN)/python -m pip install -q --disable-pip-version-check atheris==3.0.0
	$(BIN)/python -m tests.system.security.fuzz --seconds $(SECONDS)

foreign: $(VENV)/.all ## install what others made and our doors are tried with; needs npm, and chromium and prometheus on PATH
	$(BIN)/python tests/system/interop/install.py

coverage: $(VENV)/.all ## the fast tier, with the branches that it reaches
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest -n auto --dist worksteal -m "not integration and not slow" $(TESTS)
	$(BIN)/coverage combine -q
	$(BIN)/coverage report --skip-covered --show-missing --fail-under=95

check: $(VENV)/.all lua ## format, lint, types, layers, generated files
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/python -m shampoo_queue.generate --check

docs: $(VENV)/.all ## build the documentation as a site, strictly, into build/site
	NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --strict

lua: $(VENV)/.all
	@if command -v luacheck >/dev/null; then \
	  rm -rf build/lua && $(BIN)/python -m shampoo_queue.generate --lua build/lua && luacheck -q build/lua; \
	elif [ -n "$$CI" ]; then echo "luacheck is always there in CI" >&2; exit 1; \
	else echo "not run: luacheck is not on PATH (Debian: apt-get install lua-check)" >&2; fi

generate: $(VENV)/.all ## write the derived files; twice, as the reference tells of the facade just written
	$(BIN)/python -m shampoo_queue.generate
	$(BIN)/python -m shampoo_queue.generate

verify: $(VENV)/.all ## compare the derived files
	$(BIN)/python -m shampoo_queue.generate --check

bench: $(VENV)/.all ## speed in a few minutes, beside the other queues that `make bench-full` installed; needs redis-server
	mkdir -p build
	$(BIN)/python -m benchmarks.suite --out build/bench.json

bench-full: $(VENV)/.all ## what is published, in half an hour; needs node with npm for BullMQ
	$(BIN)/python -m benchmarks.suite --full

bench-scale: $(VENV)/.all ## many processes, many profiles, a cluster
	$(BIN)/python -m benchmarks.scale

bench-flat: $(VENV)/.all ## what a claim costs as the queue grows
	$(BIN)/python -m benchmarks.flat

bench-budget: $(VENV)/.all ## where the time of a job goes
	$(BIN)/python -m benchmarks.budget --out benchmarks/budget.json --images docs/images

MINUTES ?= 10
soak: $(VENV)/.all ## everything at once, under faults, for MINUTES, and a judge of every answer
	$(BIN)/shampoo soak --minutes $(MINUTES)

counts: $(VENV)/.all ## write down how many commands each move costs, which the tests hold it to
	$(BIN)/python -m benchmarks.counts --write

bench-wake: $(VENV)/.all ## how soon a created job starts, beside other queues
	$(BIN)/python -m benchmarks.wake

bench-doors: $(VENV)/.all ## calls a second over HTTP, beside a bare route
	$(BIN)/python -m benchmarks.doors

bench-years: $(VENV)/.all ## what operators run, on a queue of a million jobs
	$(BIN)/python -m benchmarks.years

wheel: $(VENV)/.all
	$(BIN)/python -m pip wheel -q --no-deps -w dist .

clean:
	rm -rf $(VENV) build dist .coverage* .hypothesis .mypy_cache .pytest_cache .ruff_cache .import_linter_cache

$(BIN)/python:
	@[ -n "$(PYTHON)" ] || { echo "Python 3.11 or later is needed" >&2; exit 1; }
	$(PYTHON) -m venv $(VENV)

$(VENV)/.runtime: pyproject.toml | $(BIN)/python
	$(BIN)/python -m pip install -q --disable-pip-version-check -e .
	@touch $@

$(VENV)/.all: pyproject.toml | $(BIN)/python
	$(BIN)/python -m pip install -q --disable-pip-version-check -e '.[all,dev,docs]'
	@touch $@ $(VENV)/.runtime
