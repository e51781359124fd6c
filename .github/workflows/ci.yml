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

jobs:
  check:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      # scripts/tool needs micromamba.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The runner's own Rust can be older than the rust-version of Cargo.toml.
      - run: rustup update stable
      - uses: Swatinem/rust-cache@v2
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
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        targets: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["demo test test-without-root", "test-more", "test-slow", "test-released", "test-docker28", "test-kubernetes", "test-vm", "test-podman6", "test-reference", "test-arm64"]'
          || github.ref_type == 'tag'
          && '["demo test test-without-root", "test-more", "test-slow", "test-released", "test-docker28", "test-kubernetes", "test-vm"]'
          || '["demo test test-without-root", "test-more", "test-main-paths test-vm-main-paths", "test-kubernetes"]') }}
    env:
      PROPTEST_RNG_SEED: ${{ github.event_name == 'schedule' && github.run_id || 1 }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases from the git history. The README's commands must work in a shallow
          # clone.
          fetch-depth: ${{ startsWith(matrix.targets, 'demo') && 1 || 0 }}
      # scripts/kubernetes and scripts/tool need micromamba.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: taiki-e/install-action@v2
        with:
          tool: nextest
      - name: Cache the downloaded crates
        uses: actions/cache@v4
        with:
          path: target/registry
          key: registry-${{ hashFiles('Cargo.lock') }}
      - name: Cache the binaries of earlier releases
        if: contains(fromJSON('["test-main-paths test-vm-main-paths", "test-slow", "test-docker28", "test-kubernetes", "test-vm", "test-podman6"]'), matrix.targets)
        uses: actions/cache@v4
        with:
          path: target/released
          key: released-${{ matrix.targets == 'test-kubernetes' && 'images' || 'binaries' }}-${{ hashFiles('scripts/released') }}
      # The tests are written for Debian's packages. They need namespaces and the kernel's modules, so the container is
      # privileged.
      - name: make ${{ matrix.targets }}
        run: |
          docker run --rm --privileged --init --volume "$PWD:/cnm" --volume /lib/modules:/lib/modules:ro --workdir /cnm \
            --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" \
            --volume "$(command -v cargo-nextest):/usr/local/bin/cargo-nextest:ro" \
            --volume "$PWD/target/registry:/usr/local/cargo/registry" \
            --env PROPTEST_RNG_SEED rust:1-bookworm sh -ec '
              git config --global --add safe.directory /cnm
              make ${{ matrix.targets }}'
      - name: Keep the time of each test
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: junit ${{ matrix.targets }}
          path: target/nextest/*/junit.xml
          if-no-files-found: ignore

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
