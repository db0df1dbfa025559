# `make run` serves, `make test` is what CI runs. `make help` lists the rest.
# Needs python3 from 3.11 to 3.13, make and git; everything else goes into .venv, at the versions of the lock files.
# `make run` installs what running takes, `make test` its tools too. Tests whose tools are missing, such as go and node
# for the clients, say skipped and why.

PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
PYTEST_ARGS ?=
BENCH_ARGS ?=
# Tests run side by side in so many processes. Each begins with a part that hangs together, and helps the others later.
JOBS ?= 2
SIDE_BY_SIDE = -n $(JOBS) --dist worksteal
TOOLS = chart-tools user-tools http2-tools console-tools s3-tools
CORE_TESTS = tests/replication/core \
	$(addprefix tests/replication/test_,interactions.py membership.py progress.py quorum.py raft.py raft_random.py thesis.py)
SECURITY_TESTS = tests/security clients/tests/test_tls.py tests/web/test_guards.py tests/replication/test_peer_tls.py \
	tests/kvservice/api/test_users.py tests/kvservice/cli/test_connection.py \
	$(patsubst %,tests/system/test_%.py,cluster_secret cluster_tls passwords protected_mode tls_addresses)
# So many failovers of clusters of real processes, and kills of a node alone, the nightly run goes through.
FAILOVERS ?= 200
KILLS ?= 200
# So many times 8,600 generated conversations are held with a redis-server too.
CONVERSATIONS ?= 7
# So many simulated runs, from this seed on, and so many virtual hours each.
SEED ?= 1000
RUNS ?= 1000
HOURS ?= 0.1

# Each change tests without the compiled modules what can differ there; tests of persistence see to it themselves.
# The nightly run tests everything so.
TESTS_OF_BOTH = $(addprefix tests/kvservice/,api commands dispatch gateway keyspace snapshots types migration/test_import_files.py) \
	tests/security/test_tls.py tests/simulation/test_seeds.py::test_nothing_goes_wrong_whatever_fails \
	$(patsubst %,tests/system/test_%.py,any_node_serves conversations durability hostile server_plane)

export PYTHON
# Byte code is kept, also where the caller's environment forbids it: tests start hundreds of nodes, each of which would
# compile for a second.
export PYTHONDONTWRITEBYTECODE :=

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

.PHONY: help
help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: program
program: ## Make .venv with what running takes, at pinned versions; as root also a compiler, for speed
	@.ci/install_program

.PHONY: install
install: program ## The same, and the tools of development and tests
	@.ci/install_tools

.PHONY: run
run: program ## Serve on the default ports, with the data in ./data
	@{ $(BIN)/python .ci/greet.py $$$$ & } ; exec $(BIN)/redan serve --data-dir ./data

.PHONY: test
test: install ## All checks and the whole test suite; what CI runs
	$(MAKE) --jobs=$(JOBS) --output-sync check $(TOOLS) image
	$(MAKE) core-coverage test-clients
	$(MAKE) pytest SUITE_ARGS="$(addprefix --ignore=,$(CORE_TESTS))"
	$(MAKE) pytest-python SUITE_ARGS="$(TESTS_OF_BOTH)"

.PHONY: check
check: lint typecheck proto-check config-check helm-check ## All that needs no running of tests

.PHONY: lint
lint: install ## Ruff: rules and format; hadolint for the Dockerfile
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/hadolint Dockerfile

.PHONY: format
format: install ## Let ruff repair what it can
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

.PHONY: typecheck
typecheck: install ## mypy --strict on the program, the Python client and what makes the chart
	$(BIN)/mypy

.PHONY: proto
proto: install ## Generate the protobuf stubs
	PATH="$(CURDIR)/$(BIN):$$PATH" proto/generate.sh
	clients/python/generate.sh
	$(BIN)/python clients/python/unasync.py
	GO="$$(command -v go || echo /usr/local/go/bin/go)" clients/go/generate.sh
	clients/rust/generate.sh

.PHONY: proto-check
proto-check: install ## buf: rules, format, no break with what was released; are the stubs what the generator makes?
	$(BIN)/buf lint proto
	$(BIN)/buf format --diff --exit-code proto
	for image in tests/released/*/proto.binpb; do $(BIN)/buf breaking proto --against "$$image" || exit 1; done
	PATH="$(CURDIR)/$(BIN):$$PATH" proto/generate.sh --check
	clients/python/generate.sh --check
	$(BIN)/python clients/python/unasync.py --check

.PHONY: config-files
config-files: install ## Generate .env.example, redan.toml and what the chart says of settings
	$(BIN)/redan config example --format env >.env.example
	$(BIN)/redan config example --format toml >redan.toml
	PYTHONPATH=. $(BIN)/python helm/redan/generate.py

.PHONY: config-check
config-check: install ## Are the committed .env.example and redan.toml what the generator makes?
	$(BIN)/redan config example --format env | diff -u .env.example -
	$(BIN)/redan config example --format toml | diff -u redan.toml -

.PHONY: helm-docs
helm-docs: install ## Generate the table of helm/redan/README.md and the schema of its settings
	PYTHONPATH=. $(BIN)/python helm/redan/generate.py

.PHONY: helm-check
helm-check: install ## Are that table and that schema what the generator makes?
	PYTHONPATH=. $(BIN)/python helm/redan/generate.py --check

.PHONY: chart-tools
chart-tools: ## Put helm 3 and 4, checkov and the schemas of Kubernetes into build/chart-tools, at pinned versions
	@.ci/install_chart_tools

.PHONY: user-tools
user-tools: install ## Put packages that users' programs are made of, such as Django, into build/user-tools, at pinned versions
	@.ci/install_user_tools

.PHONY: http2-tools
http2-tools: ## Build h2spec into build/http2-tools, at a pinned version
	@.ci/install_http2_tools

.PHONY: console-tools
console-tools: install ## Put Chromium, Playwright, axe-core and schemathesis in place
	@.ci/install_console_tools

.PHONY: s3-tools
s3-tools: install ## Put an S3 server into build/s3-tools, at a pinned version
	@.ci/install_s3_tools

.PHONY: test-security
test-security: install user-tools ## TLS on every port, users and their rights, secrets; with stock clients and ours
	@.ci/build_clients
	$(BIN)/python -m pytest -rs $(SIDE_BY_SIDE) $(SECURITY_TESTS) $(PYTEST_ARGS)

.PHONY: test-console
test-console: install console-tools ## The HTTP API, and the console in headless Chromium; screenshots go to build/console
	$(BIN)/python -m pytest -rs $(SIDE_BY_SIDE) tests/web $(PYTEST_ARGS)

.PHONY: test-ecosystem
test-ecosystem: install user-tools ## Packages that users' programs are made of, through the death of a leader
	$(BIN)/python -m pytest -s -rs tests/system/test_packages.py tests/system/test_operator_tools.py $(PYTEST_ARGS)

.PHONY: test-helm
test-helm: install chart-tools helm-check ## Hold the chart against Helm 3 and 4, Kubernetes 1.29 to 1.37, checkov, promtool
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) tests/helm $(PYTEST_ARGS)

.PHONY: test-manifest
test-manifest: install chart-tools ## The chart's StatefulSet as processes: pods killed, deleted, replaced, under writes of all clients
	@.ci/build_clients
	@rm -f build/manifest.txt
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) tests/manifest $(PYTEST_ARGS)
	@cat build/manifest.txt 2>/dev/null || echo "test-manifest: nothing was measured, because the test was left out"

.PHONY: image
image: install ## Build the image with buildah, where root is, and what reads compose.yaml, into build/image
	@.ci/build_image

.PHONY: test-image
test-image: install chart-tools image ## Run the image with runc as Docker, the chart and compose.yaml start it; needs root
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) tests/image $(PYTEST_ARGS)

.PHONY: pytest
pytest: install $(TOOLS) ## The test suite alone; PYTEST_ARGS="-k name" narrows it
	$(BIN)/python -m pytest -rs $(SIDE_BY_SIDE) $(SUITE_ARGS) $(PYTEST_ARGS)

.PHONY: pytest-python
pytest-python: install $(TOOLS) ## The whole test suite without the compiled modules, 20 minutes
	REDAN_COMPILED=no $(BIN)/python -m pytest $(SIDE_BY_SIDE) $(SUITE_ARGS) $(PYTEST_ARGS)

.PHONY: test-clients
test-clients: install user-tools ## The clients in all languages, through the death of a leader; says which tools are missing
	JOBS=$(JOBS) .ci/test_clients $(PYTEST_ARGS)

.PHONY: nightly
nightly: install ## What takes too long for each change; FAILOVERS=200 KILLS=200 SEED=1000 RUNS=1000 HOURS=0.1
	$(BIN)/redan simulate --seed $(SEED) --runs $(RUNS) --hours $(HOURS)
	TEST_FAILOVERS=$(FAILOVERS) $(BIN)/python -m pytest -s tests/system/test_failovers.py
	TEST_KILLS=$(KILLS) $(BIN)/python -m pytest -s tests/system/test_crash.py
	$(BIN)/python -m tests.simulation.planted_bugs
	TEST_CONVERSATIONS=$(CONVERSATIONS) $(BIN)/python -m pytest $(SIDE_BY_SIDE) --hypothesis-profile=new-examples \
		tests/kvservice/commands/test_differential.py tests/kvservice/dispatch/test_collections_inside.py
	$(MAKE) pytest-python

.PHONY: core-coverage
core-coverage: install ## Do the tests of the consensus core alone take every branch of it?
	@mkdir -p build
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest $(SIDE_BY_SIDE) $(CORE_TESTS)
	$(BIN)/coverage combine -q
	$(BIN)/coverage report

.PHONY: bench
bench: install ## Side by side with redis-server, 15 minutes; JSON into bench/results; BENCH_ARGS="--quick"
	$(BIN)/python -m bench $(BENCH_ARGS)

.PHONY: bench-cluster
bench-cluster: install ## Three nodes side by side with three of etcd, 35 minutes, needs Go; BENCH_ARGS="--quick"
	$(BIN)/python -m bench.cluster $(BENCH_ARGS)

.PHONY: bench-decisions
bench-decisions: install ## The measurements behind docs/decisions.md; BENCH_ARGS="--only NAME"
	$(BIN)/python -m bench.decisions $(BENCH_ARGS)

.PHONY: bench-docs
bench-docs: install ## Fill the figures of docs from bench/results
	$(BIN)/python -m bench.render

.PHONY: wheels
wheels: ## Build manylinux wheels with the compiled modules into dist; PYTHONS="python3.11 python3.12"
	@.ci/build_wheels $(or $(PYTHONS),$(PYTHON))

.PHONY: release
release: chart-tools ## Build wheels, image, chart and notes of this commit into dist; PYTHONS="python3.11 python3.12"
	@.ci/release $(or $(PYTHONS),$(PYTHON))

.PHONY: lock
lock: ## Write the lock files from what is in .venv
	$(BIN)/python .ci/write_locks.py
	if [ -x build/chart-tools/venv/bin/python ]; then build/chart-tools/venv/bin/python .ci/write_locks.py chart; fi
	if [ -x build/user-tools/venv/bin/python ]; then build/user-tools/venv/bin/python .ci/write_locks.py user; fi
	if [ -x build/user-tools/arq/bin/python ]; then build/user-tools/arq/bin/python .ci/write_locks.py arq; fi
	if [ -x build/console-tools/venv/bin/python ]; then build/console-tools/venv/bin/python .ci/write_locks.py console; fi
	if [ -x build/s3-tools/bin/python ]; then build/s3-tools/bin/python .ci/write_locks.py s3; fi
	if [ -x build/wheel-tools/3.11/bin/python ]; then build/wheel-tools/3.11/bin/python .ci/write_locks.py wheel; fi

.PHONY: clean
clean: ## Remove the virtual environment and caches; data stays
	rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find kvservice replication persistence proto tests bench helm clients -name __pycache__ -type d -prune -exec rm -rf {} +
