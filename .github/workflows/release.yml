# A tag such as v1.2.3 becomes a draft of a release. See "Release" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  test-all:
    uses: ./.github/workflows/as-root.yml
    with:
      command: make test-all
      minutes: 120

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      matrix:
        system: ["debian:12", "ubuntu:24.04", "debian:13"]
    container: ${{ matrix.system }}
    env:
      DEBIAN_FRONTEND: noninteractive
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends make python3-pip
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make dist
      - name: Check that the packages install, have the tag's version, and federate
        run: |
          apt-get install -y ./dist/*.deb
          consul version | grep -F "proconsul $GITHUB_REF_NAME,"
          cd /tmp && runuser -u nobody -- proconsul dev -once
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ strategy.job-index }}
          # The wheel serves all systems, and requirements.txt has the hash of one build of it.
          path: ${{ strategy.job-index == 0 && 'dist/*' || 'dist/*.deb' }}
          if-no-files-found: error

  draft:
    needs: [test, test-all, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: dist
          merge-multiple: true
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          (cd dist && sha256sum -- *.deb *.whl *.txt > SHA256SUMS)
          awk '/^## / { section++; next } section == 1' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
