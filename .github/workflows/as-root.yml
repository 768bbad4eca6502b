name: Tests with peers and namespaces

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      feature:
        type: string
        default: ""
      minutes:
        type: number
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    # The peers come from Debian. Namespaces need privileges, and overlays need a /tmp that is no overlay.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size=1g --volume /tmp
    steps:
      - run: apt-get update && apt-get install -y procps python3
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # one test runs an earlier commit
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/interop/go_client/go.mod
          cache: false
      - uses: actions/setup-node@v6
        with:
          node-version-file: scripts/console-tools/package.json
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && sh -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
          FEATURE: ${{ inputs.feature }}
          PROCONSUL_REQUIRE_PEERS: "1"
      - if: failure() || cancelled() # a timeout cancels the job
        uses: actions/upload-artifact@v4
        with:
          name: logs of ${{ inputs.command == '.ci/run' && 'CI' || inputs.command }}
          path: build/test-*
          if-no-files-found: ignore
