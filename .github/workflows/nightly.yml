name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      feature:
        description: Features from tests/features.toml, separated by spaces. Empty runs all
        default: ""

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        target: [test-all, peers lint, explore HISTORIES=30]
    uses: ./.github/workflows/as-root.yml
    with:
      command: make ${{ matrix.target }}
      feature: ${{ inputs.feature || '' }}
      minutes: 360
