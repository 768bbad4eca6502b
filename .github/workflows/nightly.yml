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
        target: [test-all, soak]
    uses: ./.github/workflows/as-root.yml
    with:
      command: make --keep-going ${{ matrix.target }}
      feature: ${{ inputs.feature || '' }}
      minutes: 360
