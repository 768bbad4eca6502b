# The two commands that matter: `make demo` and `make test`. Everything runs from .venv.
BIN := .venv/bin
PYTEST_JOBS ?= 2
# Tests with whole agents wait more than they compute: more of them fit beside each other
AGENT_JOBS ?= 3
PYTEST := $(BIN)/python -m pytest $(addprefix --feature=,$(FEATURE))
# `make release-check` selects tests and records their outcomes in this directory
PYTEST += $(if $(RELEASE_RUN),-p scripts.release_check.plugin --release-run=$(RELEASE_RUN))
PEERS_PYTEST := $(PYTEST) -q -p no:randomly
BY_FILE := -n $(AGENT_JOBS) --dist loadfile --no-loadscope-reorder
NOT_QUICK := slow or extended or peer or netns
QUICK := not ($(NOT_QUICK) or soak)
# The tests that `test-rest` and its parts run. `make ci` narrows this
SCOPE := not soak
SLOW := ($(NOT_QUICK)) and $(SCOPE)
SIMULATIONS := tests/sim tests/property
IN_PARALLEL := -j2 --output-sync=target
MAKEFLAGS += --no-print-directory
CONSOLE := src/proconsul/interfaces/console
NODE_BIN := .peers/console-tools/node_modules/.bin
# Otherwise each process of pytest compiles all tests again
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help setup demo test unit interop interop-current e2e soak fuzz explore sim lint lint-console format screenshots bench hold lock peers clean
.PHONY: check ci test-all test-rest test-slow lint-ruff lint-types lint-python lint-async coverage dist histories

help:
	@echo "make demo [ONCE=1]  federate two datacenters through Envoy gateways, and prove it"
	@echo "make check          linters, and quick tests for what changed since BASE, by default the upstream branch"
	@echo "make test           ruff, unit tests, simulations and one real federation; needs no root"
	@echo "make ci             also the other linters, real tests of each feature and peer, and the quorum's faults; as root"
	@echo "make test-all       also all further cases. FEATURE=name selects from tests/features.toml"
	@echo "make coverage       branch coverage of the tests and their agents, into build/coverage"
	@echo "make dist           the wheel, .deb and .rpm, into dist. DIST_ARGS='--architectures amd64 arm64' builds both"
	@echo "make soak           longer proofs than CI has time for, over an hour. It takes FEATURE=name, too"
	@echo "make interop-current CONSUL=path   all roles and a rolling migration beside that Consul"
	@echo "make interop-kubernetes CHART=path CONSUL_K8S=path DATAPLANE=path KUBE_BIN=path   HashiCorp's Helm chart with our image"
	@echo "make setup          .venv with the locked dependencies (the others run it first)"
	@echo "make fuzz SECONDS=n every decoder of bytes from outside, with random seeds"
	@echo "make explore        commands, wake-ups, replication and mesh settings, each for SECONDS=n with random seeds"
	@echo "make sim RUNS=n     Raft in n simulated worlds of faults; SEED=n is the first one's"
	@echo "make histories      whole federations through HISTORIES=n random histories; SEED=n is the first one's"
	@echo "make calls          what each event costs calls, or with CONSUL=path Consul's; calls-page writes the tables"
	@echo "make hold           hostile requests, and how long other clients wait meanwhile"
	@echo "make bench          speed and memory beside real Consul; CONSUL=path adds a later one"
	@echo "make release-gate   CI, a fresh Debian and each feature's main proofs on one commit, within two hours"
	@echo "make release-check  every proof of a release, in parts that can be resumed; ARGS=--list shows them"
	@echo "make docs           the searchable documentation, into build/site"
	@echo "make references     rewrites docs/reference from the code"
	@echo "make proto          generates the classes of the .proto files, and the stubs of Envoy's messages"
	@echo "make screenshots    pictures of the console, into build/screenshots and docs/assets/console"
	@echo "make lint lock peers format clean"

setup:
	@scripts/setup

demo: setup
	@scripts/get-network-tools
	@$(BIN)/proconsul dev $(if $(ONCE),-once) $(ARGS)

BASE ?= $(shell git merge-base HEAD '@{upstream}' 2>/dev/null || echo HEAD)
check: setup
	@$(MAKE) $(IN_PARALLEL) lint-types lint-python
	@changed=$$(git diff --name-only $(BASE) -- && git ls-files --others --exclude-standard) && \
	tests=$$(printf %s "$$changed" | $(BIN)/python -m scripts.affected_tests) && \
	if [ -z "$$tests" ]; then echo "check: nothing has changed since $(BASE), so no test ran"; \
	else echo "check: $$tests" && $(MAKE) unit MARKS="$(QUICK)" ARGS="$$tests $(ARGS)"; fi

# Each shard is one process. Under xdist, every process would import all tests and build the same simulated federations
SHARD_federations := tests/sim/federation
SHARD_servers := $(addprefix tests/unit/,server federation enrolment)
SHARD_protocols := $(addprefix tests/unit/,raft rpc peering mesh)
SHARD_others := $(addprefix --ignore=,$(SHARD_federations) $(SHARD_servers) $(SHARD_protocols))
SHARDS := $(addprefix test-shard-,federations servers protocols others)
.PHONY: $(SHARDS)

# Needs neither root nor peers, and leaves nothing outside the checkout
test: lint-ruff
	@echo "test: running $(words $(SHARDS)) shards, which report when they finish, in about two minutes"
	@$(MAKE) -j --output-sync=target $(SHARDS)

$(SHARDS): test-shard-%:
	@$(MAKE) unit MARKS="$(QUICK)" PYTEST_JOBS=0 ARGS="$(SHARD_$*) $(ARGS)"

ci: test
	@$(MAKE) test-rest SCOPE="not soak and not extended"

test-all: test
	@$(MAKE) test-rest lint-async

# The linters and tests that `test` leaves out
test-rest: setup peers lint-console
	@$(MAKE) $(IN_PARALLEL) lint-types lint-python
	@$(MAKE) -o peers $(IN_PARALLEL) interop test-slow
	@$(MAKE) -o peers e2e

# Simulations do not depend on real time, so they take only the processor time that waiting agents leave
.PHONY: test-slow-units test-slow-simulations
test-slow:
	@$(MAKE) test-slow-units
	@$(MAKE) test-slow-simulations

test-slow-units:
	@$(MAKE) unit MARKS="$(SLOW)" PYTEST_JOBS=0 ARGS="$(addprefix --ignore=,$(SIMULATIONS)) $(ARGS)"

test-slow-simulations:
	@nice $(MAKE) unit MARKS="$(SLOW)" ARGS="--timeout=900 $(SIMULATIONS) $(ARGS)"

# The order of tests, Python's hashes and Hypothesis's examples are the same in every run.
# EXPLORE=n derives others from n. Temporary files are not in the checkout, whose path may be too long for Unix sockets
unit: setup
	@TMPDIR=$$(mktemp -d) && export TMPDIR && trap 'rm -rf "$$TMPDIR"' EXIT && trap 'exit 130' INT TERM && \
	PYTHONHASHSEED=$(or $(EXPLORE),1) $(PYTEST) -n $(PYTEST_JOBS) --dist worksteal -q --timeout=300 \
	  --randomly-seed=$(or $(EXPLORE),1) $(if $(EXPLORE),--hypothesis-seed=$(EXPLORE)) --basetemp="$$TMPDIR/t" \
	  -m "$(MARKS)" --ignore=tests/interop --ignore=tests/e2e --ignore=tests/current --ignore=tests/kubernetes $(ARGS)

interop: setup peers
	$(PEERS_PYTEST) $(BY_FILE) --timeout=300 -m "$(SCOPE)" tests/interop $(ARGS)

# Beside the version of Consul that you run. The project does not ship one
interop-current: setup peers
	$(if $(CONSUL),,$(error Give the path of a Consul binary: make interop-current CONSUL=/usr/bin/consul))
	@$(CONSUL) version | sed -n 1p
	PROCONSUL_REQUIRE_PEERS=1 PROCONSUL_CURRENT_CONSUL_BIN=$(CONSUL) \
	  $(PEERS_PYTEST) -n $(PYTEST_JOBS) --dist loadfile --timeout=1800 -raP tests/current $(ARGS)

# HashiCorp's chart and programs, which the project does not ship either. CONSUL=path adds federations with Consul
KUBERNETES_PATHS := CHART CONSUL_K8S DATAPLANE KUBE_BIN
.PHONY: interop-kubernetes
interop-kubernetes: setup peers
	$(foreach name,$(KUBERNETES_PATHS),$(if $(wildcard $($(name))),,$(error Give an existing path as $(name)=. See "Kubernetes" in CONTRIBUTING.md)))
	@grep '^version' $(CHART)/Chart.yaml && $(CONSUL_K8S) version && $(DATAPLANE) -version && $(KUBE_BIN)/kube-apiserver --version
	$(foreach name,$(KUBERNETES_PATHS),PROCONSUL_$(name)=$(abspath $($(name)))) \
	  PROCONSUL_REQUIRE_PEERS=1 PROCONSUL_CURRENT_CONSUL_BIN=$(CONSUL) \
	  $(PEERS_PYTEST) -p no:xdist --timeout=1800 -vv -raP tests/kubernetes $(ARGS)

# What measures time has the cores for itself, afterwards. Status 5: ARGS name no test of that kind
.PHONY: e2e-together e2e-alone
e2e: setup peers
	@$(MAKE) -o peers e2e-together
	@$(MAKE) -o peers e2e-alone

e2e-together: setup peers
	$(PEERS_PYTEST) $(BY_FILE) --timeout=300 -m "not alone and $(SCOPE)" tests/e2e $(ARGS)$(if $(ARGS), || test $$? = 5)

e2e-alone: setup peers
	$(PEERS_PYTEST) -p no:xdist -m "alone and $(SCOPE)" tests/e2e $(ARGS)$(if $(ARGS), || test $$? = 5)

# What CI has no time for: PostgreSQL under Patroni through failures of ours, what the tests of people's programs expect
# tried on Consul itself, gossip of 500 members instead of 200, Raft in 5,000 simulated worlds, five minutes of fuzzing,
# the speed of the console and of failover, the times in which federations and quorums heal, and our profiles in Go's pprof
SOAK_STEPS := soak-files soak-marked soak-timed soak-programs soak-gossip soak-explore
.PHONY: $(SOAK_STEPS)
soak soak-files: PEERS_ARGS = --soak
soak: setup peers
	$(MAKE) -j1 -o peers $(SOAK_STEPS)
	$(MAKE) sim $(if $(filter federation recovery relays branches,$(or $(FEATURE),federation)),histories) fuzz

soak-files: setup peers
	PROCONSUL_QUIET_MACHINE=1 $(if $(CONSUL),PROCONSUL_CURRENT_CONSUL_BIN=$(CONSUL)) \
	  $(PEERS_PYTEST) -p no:xdist --timeout=300 -raP tests/interop/soak_*.py tests/e2e/soak_*.py $(ARGS)

soak-marked: setup peers
	PROCONSUL_QUIET_MACHINE=1 $(PEERS_PYTEST) -p no:xdist --timeout=300 -m soak tests/sim/federation tests/interop tests/e2e

soak-timed: setup peers
	PROCONSUL_QUIET_MACHINE=1 $(PEERS_PYTEST) -p no:xdist -m "not soak" $(patsubst %,tests/e2e/test_%.py,restarts blackhole detours \
	  replaced_gateways gateways_change quorum_faults federation_migration mixed_deployments)

soak-programs: setup peers
	PROCONSUL_PROGRAMS_ON=consul $(PEERS_PYTEST) -p no:xdist tests/interop/test_program_*.py

soak-gossip: setup peers
	PROCONSUL_SIM_MEMBERS=500 $(PYTEST) -p no:xdist -q tests/sim/test_gossip_sim.py

soak-explore: setup peers
	$(MAKE) unit EXPLORE=$(SEED)

# Measuring slows the agents down, so tests of timing may fail. The report is written all the same
SUITES ?= unit interop e2e
coverage: export COVERAGE_FILE = $(CURDIR)/build/coverage/data
coverage: setup
	rm -rf build/coverage && mkdir -p build/coverage
	-COVERAGE_PROCESS_START="$(CURDIR)/pyproject.toml" PYTHONPATH="$(CURDIR)/scripts/coverage" $(MAKE) -k $(SUITES)
	$(BIN)/coverage combine -q
	$(BIN)/coverage html -d build/coverage/html
	$(BIN)/coverage report

# All decoders, for so many seconds, with random seeds, which a failure shows; FUZZ_SEED=n repeats one
SECONDS ?= 300
fuzz: setup
	FUZZ_SECONDS=$(SECONDS) $(PYTEST) -p no:xdist -q tests/property/test_fuzz_decoders.py $(ARGS)

# The generated tests of whole subsystems, which `make test-all` runs with fixed seeds. Each runs for SECONDS
explore: setup peers
	FUZZ_SECONDS=$(SECONDS) $(PEERS_PYTEST) -p no:xdist tests/interop/test_command_fuzzer.py \
	  tests/interop/test_tls_shapes.py tests/interop/test_http_fuzzer.py tests/interop/test_openapi_fuzzer.py \
	  tests/property/test_fuzz_wake_ups.py tests/property/test_replication_histories.py tests/interop/test_edge_routing_model.py \
	  tests/property/test_fuzz_hostile_peer.py tests/e2e/test_mesh_pairwise.py $(ARGS)

# Raft under faults, in virtual time. Seeds are random unless SEED is given, and shown on failure
RUNS ?= 5000
SEED ?= $$(od -An -N3 -tu4 /dev/urandom | tr -d ' ')
sim: setup
	PROCONSUL_SIM_RUNS=$(RUNS) PROCONSUL_SIM_SEED=$(SEED) \
	  $(PYTEST) -n $(PYTEST_JOBS) -q tests/sim/test_raft_sim.py -k safety $(ARGS)

# A third as many follow of each family: relays (seeds from 100000000), branches (200000), sites (300000), innocent events (400000),
# the operator's intent (500000), and replication (600000)
HISTORIES ?= 300
histories: setup
	PYTHONHASHSEED=1 $(BIN)/python -m tests.support.histories $(SEED)+$(HISTORIES) \
	  $$((100000000 + $(SEED)))+$$(($(HISTORIES) / 3)) \
	  $$((200000 + $(SEED) % 90000))+$$(($(HISTORIES) / 3)) \
	  $$((300000 + $(SEED) % 90000))+$$(($(HISTORIES) / 3)) \
	  $$((400000 + $(SEED) % 90000))+$$(($(HISTORIES) / 3)) \
	  $$((500000 + $(SEED) % 90000))+$$(($(HISTORIES) / 3)) \
	  $$((600000 + $(SEED) % 90000))+$$(($(HISTORIES) / 3)) $(ARGS)

lint: lint-python lint-types lint-async lint-console

lint-types: setup
	$(BIN)/mypy

lint-ruff: setup
	$(BIN)/ruff check
	$(BIN)/ruff format --check

lint-python: lint-ruff
	$(BIN)/python -m scripts.conventions
	$(BIN)/lint-imports --no-cache
	$(BIN)/deptry src
	$(BIN)/vulture
	$(BIN)/codespell src tests bench docs packaging scripts Makefile *.md

# By far the slowest linter, so only `make lint` and `make test-all` run it. It reads only files in which it can find
# something, and skips the expensive rules that ruff has too
lint-async: setup
	git grep -lw 'async def' -- 'src/*.py' | \
	  xargs -P 2 -n 24 nice $(BIN)/flake8-async --disable=ASYNC9,ASYNC100,ASYNC300

# Without its tools, this check is skipped. In CI it fails instead, unless their registry cannot be reached
lint-console:
	@if scripts/get-console-tools; then \
	  set -x; $(NODE_BIN)/tsc -p $(CONSOLE) && $(NODE_BIN)/prettier --check --log-level warn $(CONSOLE); \
	else echo "lint: the console was not checked" >&2; test -z "$$PROCONSUL_REQUIRE_PEERS"; fi

format: setup
	$(BIN)/ruff check --fix
	$(BIN)/ruff format
	scripts/get-console-tools && $(NODE_BIN)/prettier --write --log-level warn $(CONSOLE)

.PHONY: docs
docs: setup
	NO_MKDOCS_2_WARNING=1 $(BIN)/python -m mkdocs build
	@echo "Open build/site/index.html in a browser"

.PHONY: proto
proto: setup
	$(BIN)/python -m scripts.proto

.PHONY: client
client: setup
	$(BIN)/python -m scripts.client

.PHONY: references
references: setup
	$(BIN)/python -m scripts.references

screenshots: setup peers
	$(PYTEST) -q tests/e2e/soak_traffic.py -k failover
	$(BIN)/python -m tests.e2e.console_screenshots

# Appends to build/calls.jsonl. With CONSUL=path it measures that Consul instead
.PHONY: calls calls-page
calls: setup peers
	$(if $(CONSUL),PROCONSUL_CALLS_ON=current-consul PROCONSUL_CURRENT_CONSUL_BIN=$(CONSUL)) \
	  $(PEERS_PYTEST) -p no:xdist tests/e2e/soak_events_under_calls.py $(ARGS)

calls-page: setup
	$(BIN)/python -m tests.e2e.calls.page

bench: setup peers
	$(BIN)/python -m bench.table $(if $(CONSUL),--current $(CONSUL)) $(ARGS)

hold: setup peers
	$(BIN)/python -m bench.hold $(ARGS)

.PHONY: bench-large bench-calls bench-links bench-fleet bench-disks sizing-clients sizing-pods endurance fresh-debian release-gate release-check performance-page
bench-large: setup peers
	$(BIN)/python -m bench.large_datacenter $(if $(CONSUL),--current $(CONSUL)) $(ARGS)

bench-calls: setup peers
	$(BIN)/python -m bench.call_cost $(if $(CONSUL),--current $(CONSUL)) $(ARGS)

bench-links: setup peers
	$(BIN)/python -m bench.links $(if $(CONSUL),--consul $(CONSUL)) $(ARGS)

bench-fleet: setup peers
	$(BIN)/python -m bench.fleet $(ARGS)

bench-disks: setup peers
	$(if $(CONSUL),PROCONSUL_CURRENT_CONSUL_BIN=$(CONSUL)) $(BIN)/python -m bench.disk_wear $(ARGS)

sizing-clients: setup
	$(BIN)/python -m bench.sizing $(ARGS)

sizing-pods: setup
	$(BIN)/python -m bench.proxies sizing $(ARGS)

endurance: setup
	$(BIN)/python -m bench.endurance $(if $(MINUTES),--minutes $(MINUTES)) $(ARGS)

fresh-debian: peers
	scripts/try-fresh-debian $(ARGS)

release-gate: setup
	@$(BIN)/python -m scripts.release_check --gate

release-check: setup
	@set -f; $(BIN)/python -m scripts.release_check $(ARGS) $(PARTS)

performance-page: setup
	$(BIN)/python -m scripts.release_check.performance $(ARGS)

dist:
	$(if $(DIST),,rm -rf dist)
	$(or $(PYTHON),python3) packaging/build.py $(DIST) $(DIST_ARGS)

lock:
	scripts/lock

# 75: a registry cannot be reached. Tests whose peer is missing skip, and say so; in CI they fail
peers:
	@flock --close scripts/get-peers scripts/get-peers $(PEERS_ARGS) >/dev/null || test $$? = 75 -o -z "$$CI" || exit 1

clean:
	rm -rf .venv .peers build dist
