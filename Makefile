# `make run` starts a node. `make test`, `make test-all`, `make nightly-tests` and `make nightly` run increasingly long
# test suites; see tests/README.md. `make help` lists the other main targets.
# `make run` and `make test` need make and Python; they fetch Python 3.15 if there is none. PYTHON names an interpreter.
# All other dependencies are installed into .venv and build/, at the versions in the lock files.

VENV := .venv
BIN := $(VENV)/bin
PYTEST_ARGS ?=
BENCH_ARGS ?=
COST_ARGS ?=
DRILL_ARGS ?=
DEGRADED_ARGS ?=
PLATFORMS ?=
# The jobs of .ci/run whose tools `make tools` installs, and whose tests `make pytest-jobs` runs.
CI_JOBS = server deployment clients
# The number of cores to use.
JOBS ?= 2
# With worksteal, each pytest worker begins with a block of neighbouring tests, and takes over tests from other workers
# when it has finished its own. BASIC_WORKERS (for `make test`) and JOB_WORKERS (for the CI jobs) exceed the number of
# cores, because tests with real processes spend much of their time waiting for elections and timeouts.
SIDE_BY_SIDE = -n $(JOBS) --dist worksteal
BASIC_WORKERS ?= $(shell echo $$(($(JOBS) * 3 / 2)))
JOB_WORKERS ?= $(shell echo $$(($(JOBS) * 5 / 2)))
PYTEST = $(BIN)/python -m pytest -rfEs --durations=20
# The tests of the Raft core. The target core-coverage runs them, so pytest-basic and the CI jobs leave them out.
CORE_TESTS = tests/replication/core \
	$(addprefix tests/replication/test_,core_contained.py interactions.py membership.py progress.py quorum.py \
	raft.py raft_random.py thesis.py)
WITHOUT_CORE = $(addprefix --ignore=,$(CORE_TESTS))
SECURITY_TESTS = tests/security clients/tests/test_tls.py tests/kvservice/http/api/test_guards.py tests/replication/test_peer_tls.py \
	tests/kvservice/grpc/test_users.py tests/kvservice/cli/test_connection.py \
	$(patsubst %,tests/system/test_%.py,cluster_secret cluster_tls passwords protected_mode tls_addresses)
# How many cluster failovers the nightly run performs, and how many times it kills a single-node server.
FAILOVERS ?= 200
KILLS ?= 200
# Multiplier for the number of random command sequences that the nightly run compares with Redis; `make test` uses 1.
CONVERSATIONS ?= 21
# Duration of the nightly checker run, in minutes.
MINUTES ?= 60
# The nightly simulations: the first seed, the number of runs, and the simulated hours of each.
# The first seed is the date followed by four zeros, so that each night tries new ones.
SEED ?= $(shell date -u +%y%m%d0000)
SEED := $(SEED)
RUNS ?= 1000
HOURS ?= 0.1
# Number of nightly simulations with three shards, which take much longer than those with one.
SHARD_RUNS ?= 40
# How many seconds `make fuzz` spends on each parser, and the random seed, which is printed in the output.
FUZZ_SECONDS ?= 600
FUZZ_SEED ?= $(shell date +%s)
# What `make nightly` runs after `make test-all`. Each is a target, and runs even if an earlier one has failed.
NIGHTLY_PARTS = test-platforms nightly-tests test-lowest nightly-simulations nightly-shard-simulations \
	nightly-planted-bugs nightly-checkers test-kubernetes nightly-failovers nightly-kills nightly-conversations \
	test-degraded test-sanitizers fuzz soak

# The tests of the compiled modules, which `make test-sanitizers` runs. Use PYTEST_ARGS to add more tests.
SANITIZED_TESTS = $(addprefix tests/kvservice/commands/,test_common_commands.py test_differential.py test_scripts.py) \
	$(addprefix tests/kvservice/,keyspace/test_database.py keyspace/test_expiry.py keyspace/test_key_table.py dispatch/slicing/test_speculator.py) \
	$(addprefix tests/kvservice/,rdb scripting search/test_random_indexes.py structures protocol/test_bulk_strings.py \
	gateway/test_front_against_general_path.py gateway/test_script_groups.py gateway/test_mixed_pipelines.py \
	dispatch/admission/test_shortcuts.py \
	grpc/test_changes.py grpc/test_convert.py grpc/test_fast_path.py grpc/test_http2.py grpc/test_unauthenticated.py \
	state_machine/tables/test_sets_with_request_ids.py \
	state_machine/test_compiled_replay.py state_machine/test_fast_path.py dispatch/scripts/test_compiled_calls.py) \
	$(addprefix tests/kvservice/commands/,base/test_long_double.py base/test_range_replies.py generic/test_scan.py geo hyperloglog strings/test_bits.py) \
	tests/kvservice/protocol/test_glob.py tests/kvservice/commands/streams tests/kvservice/gateway/test_blocking_in_front.py \
	$(addprefix tests/persistence/test_,durable.py framing.py) \
	$(addprefix tests/replication/test_,wire_compiled.py forward_wire.py unauthenticated_peers.py)
# CI runs the fuzz tests and the quick tests of these files under the sanitizers.
SANITIZER_SAMPLE = $(addprefix tests/kvservice/,commands/test_scripts.py rdb/test_values.py scripting/test_libraries.py \
	scripting/test_sandbox.py structures/test_streams.py structures/test_structures.py grpc/test_fast_path.py \
	gateway/test_front_against_general_path.py state_machine/tables/test_sets_with_request_ids.py \
	dispatch/scripts/test_compiled_calls.py structures/test_expiring_hash.py structures/test_integer_sets.py structures/test_lists.py) \
	$(addprefix tests/kvservice/commands/,base/test_long_double.py base/test_range_replies.py generic/test_scan.py geo hyperloglog strings/test_bits.py) \
	tests/kvservice/protocol/test_glob.py tests/kvservice/keyspace/test_key_table.py \
	$(addprefix tests/persistence/test_,durable.py framing.py) tests/replication/test_unauthenticated_peers.py
SANITIZED_MARKERS = not tools and not root and not nightly
SANITIZED_NAMES = not (test_lua_of_lupa or script_exceeding_memory_limit_is_stopped)

ifeq ($(TIMED),yes)
SHELL = .ci/timed
.SHELLFLAGS = $(or $@,variables)
endif

# Always write .pyc files: tests start hundreds of nodes, and each would otherwise spend a second compiling.
export PYTHONDONTWRITEBYTECODE :=

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:

# Install Redan and its pinned dependencies into .venv; also Python 3.15 and gcc, if missing.
.PHONY: program
program:
	@install/program

.PHONY: install
install: program ## Everyday: Install Redan into .venv, and what `make test` needs
	@install/tools

.PHONY: run
run: program ## Everyday: Serve on the default ports, with the data in ./data
	@{ $(BIN)/python install/greet.py $$$$ & } ; exec $(BIN)/redan serve --data-dir ./data

.PHONY: demo
demo: program ## Everyday: Run a job queue on three nodes, kill their leader three times, and count the jobs
	@install/demo
	@$(BIN)/python examples/demo.py

.PHONY: test
test: lint-and-core pytest-basic ## Everyday: Run the linters and the main tests, which need no root and no other toolchain; 2 minutes

.PHONY: lint-and-core
lint-and-core: install
	$(MAKE) --jobs=$(JOBS) --assume-old=install --output-sync lint core-coverage .venv/.collected-basic

# Collects the tests once to write their .pyc files, so that the pytest workers do not all compile them at once.
.venv/.collected-%: | install
	$(BIN)/python -m pytest --collect-only --part=$* $(WITHOUT_CORE) >/dev/null || true
	@touch $@

# The order of sets is the same in every run, so that no test fails by chance.
pytest-basic core-coverage pytest-jobs: export PYTHONHASHSEED = 0
# `make test` and CI run a sample of the long tests; see tests/harness/sizes.py.
pytest-basic pytest-jobs: export TEST_SIZE = sample

.PHONY: pytest-basic
pytest-basic: install
	$(PYTEST) -n $(BASIC_WORKERS) --dist worksteal --part=basic $(WITHOUT_CORE) $(PYTEST_ARGS)

.PHONY: test-all
test-all: ## More tests: Run `make test` and all other tests of CI; needs root and every tool, and skips nothing
	.ci/run

# Runs the tests of CI_JOBS in one pool of workers, except those that `make test` already runs.
.PHONY: pytest-jobs
pytest-jobs: tools
	TEST_NO_SKIPS=1 $(PYTEST) -n $(JOB_WORKERS) -p tests.harness.worker_pool $(CI_JOBS:%=--part=%) \
		$(WITHOUT_CORE) $(PYTEST_ARGS)

# Write tests/durations.tsv from the times of the last `make test-all` and `make nightly-tests`.
.PHONY: durations
durations:
	$(BIN)/python -m tests.harness.durations

.PHONY: sanitizer-sample
sanitizer-sample: install
	OPTIMIZE=-O0 .ci/sanitizers -m '$(SANITIZED_MARKERS)' -k '$(SANITIZED_NAMES) and (fuzz or not slow)' \
		tests/fuzz $(SANITIZER_SAMPLE)

.PHONY: client-unit-tests
client-unit-tests: client-tools
	.ci/clients/test_all

# Install and build all that test-all needs. The clients take longest to build, so they are sorted first.
.PHONY: tools
tools: $(addsuffix -tools,$(sort $(CI_JOBS:clients=client)))

.PHONY: server-tools deployment-tools client-tools
server-tools: debian-server servers console-tools checker-tools http2-tools bullmq lint-tools
deployment-tools: debian-chart chart-tools
client-tools: clients
server-tools deployment-tools client-tools: released-program

# Compile the latest release, which tests run beside this version. That takes longer than a test may.
.PHONY: released-program
released-program: install
	$(BIN)/python -m tests.released.programs

# Install and build all that nightly-tests needs.
.PHONY: all-tools
all-tools: tools debian-deployment debian-clients debian-degraded debian-bench all-user-tools all-chart-tools s3-tools image

.PHONY: check
check: lint typecheck proto-check config-check helm-check ## Everyday: Lint, type checks, and checks that generated files are up to date

# Run ruff on the code and hadolint on the Dockerfile.
.PHONY: lint
lint: install
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/hadolint Dockerfile

.PHONY: lint-new
lint-new: lint-tools ## More tests: Lint the files added since 0.7.0, in every language but Python; needs git and the toolchains
	$(BIN)/python .ci/lint/new_files.py

.PHONY: format
format: install ## Everyday: Apply ruff's fixes and formatting
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

# Run mypy --strict on the program, the Python client, the examples and the chart's generator.
.PHONY: typecheck
typecheck: install
	$(BIN)/mypy

.PHONY: proto
proto: install ## Generated files: Generate the protobuf stubs
	PATH="$(CURDIR)/$(BIN):$$PATH" proto/generate.sh
	clients/python/generate.sh
	$(BIN)/python clients/python/unasync.py
	GO="$$(command -v go || echo /usr/local/go/bin/go)" clients/go/generate.sh
	clients/rust/generate.sh

# Lint the protobufs, and check that they are compatible and that the stubs are up to date.
.PHONY: proto-check
proto-check: install
	$(BIN)/buf lint proto
	$(BIN)/buf format --diff --exit-code proto
	for image in tests/released/*/proto.binpb; do $(BIN)/buf breaking proto --against "$$image" || exit 1; done
	PATH="$(CURDIR)/$(BIN):$$PATH" proto/generate.sh --check
	clients/python/generate.sh --check
	$(BIN)/python clients/python/unasync.py --check

.PHONY: config-files
config-files: install ## Generated files: Generate .env.example, redan.toml, and the chart's VALUES.md and schema
	$(BIN)/redan config example --format env >deploy/.env.example
	$(BIN)/redan config example --format toml >deploy/redan.toml
	PYTHONPATH=. $(BIN)/python helm/redan/generate.py

# Check that .env.example and redan.toml are up to date.
.PHONY: config-check
config-check: install
	$(BIN)/redan config example --format env | diff -u deploy/.env.example -
	$(BIN)/redan config example --format toml | diff -u deploy/redan.toml -

# Check that the chart's table and schema are up to date.
.PHONY: helm-check
helm-check: install
	PYTHONPATH=. $(BIN)/python helm/redan/generate.py --check

# As root, these install the programs from Debian that a group of tests or the benchmarks need.
.PHONY: debian-server debian-chart debian-deployment debian-clients debian-bench debian-degraded
debian-server debian-chart debian-deployment debian-clients debian-bench debian-degraded: install
	@.ci/install/debian_tools $(@:debian-%=%)

# Build the clients in all languages, into build/clients.
.PHONY: clients
clients: install
	@.ci/clients/build_all

# Install Redis 7.2, Redis 8.8 and Valkey 9.1 into build, at pinned versions.
.PHONY: servers
servers: install
	@.ci/install/servers

# Install the checkers of histories and Redis 7.2 into build/checker-tools.
.PHONY: checker-tools
checker-tools: servers
	@.ci/install/checker_tools

# Install Redis 8.8, Valkey 9.1 and BullMQ into build/bench-tools.
.PHONY: bench-tools
bench-tools: servers bullmq

.PHONY: bullmq
bullmq:
	@.ci/install/bench_tools

# Install Helm 4 into build/chart-tools, at a pinned version.
.PHONY: chart-tools
chart-tools:
	@.ci/install/chart_tools

# Also install Helm 3, checkov and the schemas of Kubernetes.
.PHONY: all-chart-tools
all-chart-tools: install chart-tools
	@.ci/install/chart_tools nightly

# Install Kubernetes, containerd and CoreDNS into build/kubernetes/tools, at pinned versions.
.PHONY: kubernetes-tools
kubernetes-tools: install
	@.ci/install/kubernetes_tools

# Install third-party packages, such as Django, into build/user-tools, at pinned versions.
# This target waits for clients because both run Maven, and two Maven runs must not download into its cache at once.
.PHONY: user-tools
user-tools: clients
	@.ci/install/user_tools

# Also install LangGraph, mem0, RedisVL, Redis OM for Node, Centrifuge and Dapr.
.PHONY: all-user-tools
all-user-tools: user-tools
	@.ci/install/user_tools nightly

# Install the linters of `make lint-new` into build/lint-tools, at pinned versions.
.PHONY: lint-tools
lint-tools: install
	@.ci/install/lint_tools

# Build h2spec into build/http2-tools, at a pinned version.
.PHONY: http2-tools
http2-tools:
	@.ci/install/http2_tools

# Install Chromium, Playwright, axe-core and schemathesis.
.PHONY: console-tools
console-tools: install
	@.ci/install/console_tools

# Install an S3 server into build/s3-tools, at a pinned version.
.PHONY: s3-tools
s3-tools: install
	@.ci/install/s3_tools

# Test TLS, ACL users and secrets, with stock clients and our own.
.PHONY: test-security
test-security: user-tools
	$(BIN)/python -m pytest -rs $(SIDE_BY_SIDE) $(SECURITY_TESTS) $(PYTEST_ARGS)

.PHONY: test-sanitizers
test-sanitizers: install ## More tests: Test and briefly fuzz the compiled modules under ASan and UBSan; needs gcc
	.ci/sanitizers $(SIDE_BY_SIDE) -m '$(SANITIZED_MARKERS)' -k '$(SANITIZED_NAMES)' $(SANITIZED_TESTS) $(PYTEST_ARGS)
	$(MAKE) fuzz FUZZ_SECONDS=2

# Fuzz each parser and the table of keys for FUZZ_SECONDS, under ASan and UBSan.
.PHONY: fuzz
fuzz: install
	TEST_FUZZ_SECONDS=$(FUZZ_SECONDS) TEST_FUZZ_SEED=$(FUZZ_SEED) .ci/sanitizers -n $(JOBS) -rP tests/fuzz $(PYTEST_ARGS)

# Test the HTTP API, and the console in headless Chromium; screenshots go to build/console.
.PHONY: test-console
test-console: console-tools
	$(BIN)/python -m pytest -rs $(SIDE_BY_SIDE) tests/kvservice/http/api $(PYTEST_ARGS)

# Test third-party clients and frameworks through a failover.
.PHONY: test-ecosystem
test-ecosystem: debian-clients all-user-tools
	$(BIN)/python -m pytest -s -rs $(patsubst %,tests/system/test_%.py,packages search_packages connect operator_tools) $(PYTEST_ARGS)

.PHONY: test-helm
test-helm: debian-chart all-chart-tools helm-check ## More tests: Check the chart with Helm 3 and 4, Kubernetes 1.29 to 1.37, checkov, promtool
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) tests/helm $(PYTEST_ARGS)

# Run the chart's pods and jobs as local processes: TLS only, backups, a full volume.
.PHONY: test-manifest
test-manifest: install chart-tools s3-tools
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) tests/manifest $(PYTEST_ARGS)

.PHONY: test-kubernetes
test-kubernetes: program $(if $(findstring --kubeconfig,$(DRILL_ARGS)),,debian-deployment kubernetes-tools) ## More tests: Test chart and image on a real Kubernetes; needs root; DRILL_ARGS="grow evict"
	$(BIN)/python -m tests.kubernetes $(DRILL_ARGS)

# Test clusters with slow, hung, full and overloaded parts, beside etcd; needs root; DEGRADED_ARGS="--help".
.PHONY: test-degraded
test-degraded: debian-degraded
	$(BIN)/python -m tests.degraded $(DEGRADED_ARGS)

.PHONY: image
image: debian-deployment ## Release: Build the image with buildah, and a parser for compose.yaml, into build/image; needs root
	@.ci/release/build_image

# Test the image under runc with Docker, chart and Compose settings; needs root.
.PHONY: test-image
test-image: install chart-tools image
	$(BIN)/python -m pytest $(SIDE_BY_SIDE) tests/image $(PYTEST_ARGS)

# Try `make run` and `make test` on a bare Debian 13 and 12, and pip and a wheel; needs root.
.PHONY: test-platforms
test-platforms: debian-deployment
	$(BIN)/python -m tests.platforms $(PLATFORMS)

.PHONY: pytest
pytest: install ## Everyday: Run selected tests: PYTEST_ARGS="tests/persistence -k torn"; those without their tools are skipped
	$(PYTEST) $(SIDE_BY_SIDE) $(PYTEST_ARGS)

# The packages in build/lowest hide those of .venv.
# Test the Python client with the lowest allowed versions of its dependencies.
.PHONY: test-lowest
test-lowest: export PYTHONPATH = $(CURDIR)/build/lowest
test-lowest: install build/lowest
	cd clients/python && ../../$(BIN)/python -m pytest

build/lowest: clients/python/pyproject.toml | install
	rm -rf $@ $@.new
	$(BIN)/python tests/platforms/lowest.py >$@.txt
	PYTHONPATH= $(BIN)/python -m pip install --quiet --only-binary :all: --target $@.new --requirement $@.txt
	mv $@.new $@

.PHONY: test-clients
test-clients: client-unit-tests debian-clients user-tools ## More tests: Test the clients in all languages through a failover; names missing tools
	$(PYTEST) $(SIDE_BY_SIDE) clients/tests $(PYTEST_ARGS)

.PHONY: nightly
nightly: ## More tests: Run test-all, then other platforms, long simulations, checkers and Kubernetes; hours
	$(MAKE) --jobs=1 --keep-going test-all $(NIGHTLY_PARTS)

.PHONY: $(filter nightly-%,$(NIGHTLY_PARTS))
nightly-tests: all-tools ## More tests: Run the tests that CI leaves out, and those that it samples at their full size; needs root
	$(BIN)/python -m tests.nightly --jobs $(JOBS) $(PYTEST_ARGS)
nightly-simulations: install
	@echo "first seed: $(SEED); repeat with make $@ SEED=$(SEED)"
	$(BIN)/redan simulate --seed $(SEED) --runs $(RUNS) --hours $(HOURS)
nightly-shard-simulations: install
	@echo "first seed: $(SEED); repeat with make $@ SEED=$(SEED)"
	$(BIN)/redan simulate --seed $(SEED) --runs $(SHARD_RUNS) --hours $(HOURS) --shards 3
nightly-planted-bugs: install
	TEST_UNCOMPILED=1 $(BIN)/python -m tests.simulation.planted_bugs
nightly-checkers: checker-tools
	$(BIN)/python -m tests.checkers --minutes $(MINUTES)
	$(BIN)/python -m tests.checkers --minutes 20 --read-mode follower-lease
nightly-failovers: checker-tools
	TEST_FAILOVERS=$(FAILOVERS) $(BIN)/python -m pytest -s tests/system/test_failovers.py
nightly-kills: install
	TEST_KILLS=$(KILLS) $(BIN)/python -m pytest -s tests/system/test_crash.py
nightly-conversations: servers
	TEST_CONVERSATIONS=$(CONVERSATIONS) $(PYTEST) $(SIDE_BY_SIDE) --hypothesis-profile=new-examples --timeout=1800 \
		tests/kvservice/commands/test_differential.py tests/kvservice/dispatch/test_collections_in_multi_and_scripts.py \
		tests/kvservice/commands/newer

# Check that the tests of the consensus core cover all its branches.
.PHONY: core-coverage
core-coverage: install
	@mkdir -p build
	$(BIN)/coverage erase
	$(BIN)/coverage run -m pytest $(SIDE_BY_SIDE) $(CORE_TESTS)
	$(BIN)/coverage combine -q
	$(BIN)/coverage report

.PHONY: bench
bench: debian-bench bench-tools ## Benchmarks: Measure all published figures, 50 minutes; needs root, Go and Node; BENCH_ARGS="--help"
	$(BIN)/python -m bench $(BENCH_ARGS)

.PHONY: cost
cost: install bullmq ## Benchmarks: Count the bytecodes of a job, and compare them with the baseline; COST_ARGS="--help"
	$(BIN)/python -m bench.cost $(COST_ARGS)

.PHONY: soak
soak: install bench-tools ## More tests: Run three nodes with large data and real applications for 40 minutes; SOAK_ARGS="--minutes 10"
	$(BIN)/python -m bench.soak $(SOAK_ARGS)

# Measure what every operation costs on each interface, 10 minutes; needs Go; BENCH_ARGS="--help".
.PHONY: bench-breadth
bench-breadth: debian-bench bench-tools
	$(BIN)/python -m bench.breadth $(BENCH_ARGS)

# Compare with Redis how long clients wait beside heavy jobs; BENCH_ARGS="--help".
.PHONY: bench-waits
bench-waits: bench-tools
	$(BIN)/python -m bench.waits $(BENCH_ARGS)

.PHONY: bench-docs
bench-docs: install ## Benchmarks: Update the published tables and the chart from bench/results
	$(BIN)/python -m bench.render

.PHONY: wheels
wheels: ## Release: Build a manylinux wheel with the compiled modules into dist
	@.ci/release/build_wheels

.PHONY: release
release: install chart-tools ## Release: Build wheels, image, chart and notes of this commit into dist
	@.ci/release/build_release

.PHONY: lock
lock: ## Generated files: Write the lock files from the installed versions
	$(BIN)/python .ci/locks/write_locks.py
	if [ -x build/chart-tools/venv/bin/python ]; then build/chart-tools/venv/bin/python .ci/locks/write_locks.py chart; fi
	if [ -x build/user-tools/venv/bin/python ]; then build/user-tools/venv/bin/python .ci/locks/write_locks.py user; fi
	if [ -x build/user-tools/arq/bin/python ]; then build/user-tools/arq/bin/python .ci/locks/write_locks.py arq; fi
	if [ -x build/user-tools/redis-om/bin/python ]; then build/user-tools/redis-om/bin/python .ci/locks/write_locks.py redis-om; fi
	if [ -x build/user-tools/langgraph/bin/python ]; then build/user-tools/langgraph/bin/python .ci/locks/write_locks.py langgraph; fi
	if [ -x build/user-tools/mem0/bin/python ]; then build/user-tools/mem0/bin/python .ci/locks/write_locks.py mem0; fi
	if [ -x build/console-tools/venv/bin/python ]; then build/console-tools/venv/bin/python .ci/locks/write_locks.py console; fi
	if [ -x build/s3-tools/bin/python ]; then build/s3-tools/bin/python .ci/locks/write_locks.py s3; fi
	if [ -x build/lint-tools/venv/bin/python ]; then build/lint-tools/venv/bin/python .ci/locks/write_locks.py lint; fi
	if [ -x build/wheel-tools/bin/python ]; then build/wheel-tools/bin/python .ci/locks/write_locks.py wheel; fi

.PHONY: clean
clean: ## Everyday: Remove the virtual environment and caches; data stays
	rm -rf $(VENV) build dist *.egg-info .mypy_cache .ruff_cache .pytest_cache .hypothesis
	find kvservice replication persistence proto tests bench helm clients -name __pycache__ -type d -prune -exec rm -rf {} +

# Lists the targets that people run most: those whose comment begins with one of these headings.
.PHONY: help
help:
	@for heading in Everyday 'More tests' 'Generated files' Benchmarks Release; do \
		printf '\n%s:\n' "$$heading"; \
		awk -F ":.*## $$heading: " '/^[a-z0-9-]+:/ && NF > 1 { printf "  %-17s %s\n", $$1, $$2 }' $(MAKEFILE_LIST); \
	done
