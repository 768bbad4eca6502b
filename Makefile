# The two commands that matter: `make demo` and `make test`. Everything runs from .venv.
BIN := .venv/bin
TIERS := $(BIN)/python -m scripts.tiers
SELECTION = $(addprefix --feature=,$(FEATURE)) $(ARGS)
MAKEFLAGS += --no-print-directory
# Otherwise each process of pytest compiles all tests again
unexport PYTHONDONTWRITEBYTECODE
# Some systems set NAME to the name of the machine
ifeq ($(origin NAME),environment)
NAME :=
endif

# The paths of programs that the project cannot install. Without them, their tests are skipped
GIVEN = $(if $(CONSUL),PROCONSUL_CURRENT_CONSUL_BIN=$(call existing,CONSUL)) \
  $(foreach name,CHART CONSUL_K8S DATAPLANE KUBE_BIN,$(if $($(name)),PROCONSUL_$(name)=$(call existing,$(name))))
existing = $(or $(abspath $(wildcard $($(1)))),$(error $(1)=$($(1)) does not exist))

.PHONY: help setup demo check test ci test-all explore endurance bench lint format coverage
.PHONY: docs client proto references screenshots dist lock peers clean

help:
	@echo "make demo [ONCE=1]  federate two datacenters through Envoy gateways, and prove it"
	@echo "make check          linters, and the quick tests nearest to your changes"
	@echo ""
	@echo "make test           what guards access and data, and one real federation; needs no root"
	@echo "make ci             also the linters, and each feature's main real proof; as root"
	@echo "make test-all       every proof; as root. It takes 2.5 hours, and resumes. ARGS=--estimate predicts"
	@echo "                    All three take FEATURE=name from tests/features.toml"
	@echo ""
	@echo "make explore        look for bugs with new random seeds, and repeat proofs with more parameters"
	@echo "make endurance      look for leaks in long runs"
	@echo "make bench          measure speed and memory beside Consul"
	@echo "                    All three take NAME=name. See docs/testing.md, and for the benchmarks"
	@echo "                    $(BIN)/python -m scripts.benchmarks -h"
	@echo ""
	@echo "make lint, format   check or correct the code"
	@echo "make coverage       branch coverage of the tests and their agents, into build/coverage"
	@echo "make docs           the searchable documentation, into build/site"
	@echo "make dist           the wheel, .deb and .rpm, into dist. APT=directory KEY=name adds a signed apt repository"
	@echo "make client, proto, references, screenshots, lock   rewrite generated files"
	@echo "make setup, peers, clean   install or remove .venv and the programs that tests run against"

setup:
	@scripts/setup

demo: setup
	@scripts/get-network-tools
	@$(BIN)/proconsul dev $(if $(ONCE),-once) $(ARGS)

BASE ?= $(shell git merge-base HEAD '@{upstream}' 2>/dev/null || echo HEAD)
check: setup
	@scripts/lint types & types=$$!; scripts/lint ruff python; others=$$?; wait $$types && test $$others = 0
	@changed=$$(git diff --name-only $(BASE) -- && git ls-files --others --exclude-standard) && \
	tests=$$(printf %s "$$changed" | $(BIN)/python -m scripts.affected_tests) && \
	if [ -z "$$tests" ]; then echo "check: nothing has changed since $(BASE), so no test ran"; \
	else echo "check: $$tests" && PYTHONHASHSEED=1 $(BIN)/python -m pytest -q -n 2 --dist worksteal --timeout=300 \
	  --randomly-seed=1 -m "not ci and not nightly" $$tests $(ARGS); fi

# Needs neither root nor peers, and leaves nothing outside the checkout
test: setup
	@exec $(TIERS) test $(SELECTION)

ci: setup peers
	@exec $(TIERS) ci $(SELECTION)

test-all: PEERS_ARGS = --nightly
test-all: setup $(if $(filter --estimate --summary --save-durations,$(ARGS)),,peers)
	@exec env $(GIVEN) $(TIERS) test-all $(addprefix --since=,$(SINCE)) $(SELECTION)

explore: setup peers
	@$(GIVEN) EXPLORE_SECONDS=$(SECONDS) scripts/explore $(NAME) -- $(ARGS)

endurance: setup
	@$(BIN)/python -m scripts.benchmarks $(if $(PUBLISH),--publish) endurance $(or $(NAME),load) $(ARGS)

bench: setup peers
	@$(GIVEN) $(BIN)/python -m scripts.benchmarks $(if $(PUBLISH),--publish) bench $(or $(NAME),table) $(ARGS)

lint: setup
	@scripts/lint $(NAME)

format: setup
	$(BIN)/ruff check --fix
	$(BIN)/ruff format
	scripts/get-console-tools && \
	  .peers/console-tools/node_modules/.bin/prettier --write --log-level warn src/proconsul/interfaces/console

# Measuring slows the agents down, so tests of timing may fail. The report is written all the same
TIER ?= ci
coverage: export COVERAGE_FILE = $(CURDIR)/build/coverage/data
coverage: setup
	rm -rf build/coverage && mkdir -p build/coverage
	-COVERAGE_PROCESS_START="$(CURDIR)/pyproject.toml" PYTHONPATH="$(CURDIR)/scripts/coverage" $(MAKE) $(TIER)
	$(BIN)/coverage combine -q
	$(BIN)/coverage html -d build/coverage/html
	$(BIN)/coverage report

docs: setup
	NO_MKDOCS_2_WARNING=1 $(BIN)/python -m mkdocs build
	@echo "Open build/site/index.html in a browser"

client proto references: setup
	$(BIN)/python -m scripts.$@

screenshots: setup peers
	$(BIN)/python -m pytest -q tests/e2e/test_traffic.py -k failover
	$(BIN)/python -m tests.e2e.console_screenshots

dist:
	$(if $(DIST),,rm -rf dist)
	$(or $(PYTHON),python3) -B packaging/build.py $(DIST) $(if $(APT),--apt="$(APT)" $(if $(KEY),--key="$(KEY)")) $(DIST_ARGS)

lock:
	scripts/lock

# 75: a registry cannot be reached. Tests whose peer is missing skip, and say so; in CI they fail
peers:
	@flock --close scripts/get-peers scripts/get-peers $(PEERS_ARGS) >/dev/null || test $$? = 75 -o -z "$$CI" || exit 1

clean:
	rm -rf .venv .peers build dist
