name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: requirements.lock
      - run: PYTHON=python make test

  test-all:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The peers come from Debian. Namespaces need privileges, and overlays need a /tmp that is no overlay.
    container:
      image: debian:12
      options: --privileged --init --shm-size=1g --volume /tmp
    steps:
      - run: apt-get update && apt-get install -y bzip2 curl gcc git make procps python3-dev python3-venv
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # one test runs an earlier commit
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && .ci/run

  compose:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build -f Containerfile -t localhost/proconsul .
      - run: docker compose up -d
      - run: timeout 120 sh -c 'until docker compose exec -T dc1 proconsul kv put -datacenter dc2 a b; do sleep 2; done'
      - if: failure()
        run: docker compose logs
