# A tag such as v1.2.3 becomes a draft of a release. See "Release" in docs/testing.md.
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
      command: make --keep-going test-all lint
      minutes: 360

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: debian:bookworm-slim
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates make python3-pip rpm
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make dist DIST_ARGS='--architectures amd64 arm64 --formats deb rpm'
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error

  install:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        system: ["debian:bookworm-slim", "debian:trixie-slim", "fedora:44"]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    container: ${{ matrix.system }}
    env:
      DEBIAN_FRONTEND: noninteractive
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - name: Check that the packages install, have the tag's version, and federate
        run: |
          if command -v dnf; then
            dnf install -y util-linux
            dnf install -y ./*."$(uname -m)".rpm ./*.noarch.rpm
          else
            apt-get update
            apt-get install -y ./*_"$(dpkg --print-architecture)".deb ./*_all.deb
          fi
          consul version | grep -F "proconsul $GITHUB_REF_NAME,"
          cd /tmp && runuser -u nobody -- proconsul dev -once

  # The auditor runs in a job of its own, which can neither sign nor publish.
  audit:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - name: Write the SBOM, and fail if a dependency has a known vulnerability
        run: |
          grep -hv '^[.]/' requirements.txt requirements-envoy.txt > dependencies.txt
          pipx install pip-audit==2.9.0
          pip-audit --strict --disable-pip --require-hashes -r dependencies.txt
          pip-audit --strict --disable-pip --require-hashes -r dependencies.txt -f cyclonedx-json -o sbom.cdx.json
      - uses: actions/upload-artifact@v4
        with:
          name: sbom
          path: sbom.cdx.json
          if-no-files-found: error

  draft:
    needs: [test, test-all, install, audit]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - uses: actions/download-artifact@v5
        with:
          name: sbom
          path: dist
      - working-directory: dist
        run: sha256sum --check SHA256SUMS && sha256sum sbom.cdx.json >> SHA256SUMS
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: dist/*
      - env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## / { section++; next } section == 1' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
