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
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
          cache: pip
          cache-dependency-path: requirements.lock
      - run: PYTHON=python make test

  # The commands, the client and the agent. The other tests need Linux
  macos:
    runs-on: macos-15
    timeout-minutes: 20
    continue-on-error: true # until it has passed once; then also update docs/tutorials/install.md#other-ways-to-install
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: PYTHON=python scripts/setup
      - run: .venv/bin/python -m pytest --noconftest tests/unit/runtime/test_portable.py tests/unit/runtime/test_without_linux.py

  ci:
    uses: ./.github/workflows/as-root.yml
    with:
      command: .ci/run
      minutes: 45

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
