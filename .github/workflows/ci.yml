# Calls the targets of the Makefile. CONTRIBUTING.md says which jobs run when.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CARGO_INCREMENTAL: "0"
  CARGO_PROFILE_DEV_DEBUG: "false"

jobs:
  check:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      # For scripts/tool.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make check

  oldest-rust:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: Select the rust-version of Cargo.toml
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal "$version"
          rustup override set "$version"
      - run: sudo apt-get update && sudo apt-get install -y musl-tools
      - run: make

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(github.event_name == 'schedule' && '["test-all", "test-podman6", "test-reference", "test-arm64"]' || '["test-all"]') }}
    env:
      PROPTEST_RNG_SEED: ${{ github.event_name == 'schedule' && github.run_id || 1 }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests of upgrades build released commits.
          fetch-depth: 0
      # For scripts/kubernetes.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The tests are written for Debian's packages. They need namespaces and the kernel's modules, so the container is privileged.
      - name: make ${{ matrix.target }}
        run: |
          docker run --rm --privileged --init --volume "$PWD:/cnm" --volume /lib/modules:/lib/modules:ro --workdir /cnm \
            --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" \
            --env CARGO_INCREMENTAL --env CARGO_PROFILE_DEV_DEBUG --env PROPTEST_RNG_SEED rust:1-bookworm sh -ec '
              git config --global --add safe.directory /cnm
              cargo install --locked cargo-nextest
              make ${{ matrix.target }}'

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [check, oldest-rust, test]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - name: Compare the tag with Cargo.toml, and take the notes from CHANGELOG.md
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          test "$GITHUB_REF_NAME" = "v$version" || { echo "Cargo.toml has version $version" >&2; exit 1; }
          awk -v version="$version" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md >"$RUNNER_TEMP/notes.md"
          test -s "$RUNNER_TEMP/notes.md"
      - name: make dist
        run: |
          docker run --rm --volume "$PWD:/cnm" --workdir /cnm rust:1-bookworm sh -ec '
            git config --global --add safe.directory /cnm
            make dist'
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file "$RUNNER_TEMP/notes.md" target/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
