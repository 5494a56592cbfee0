name: test

on:
  push:
    branches: [main]
  pull_request:
  # These two run the tests with --all.
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # Clippy's warnings are errors, and each release adds some. This overrides the `stable` of rust-toolchain.toml.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  unit:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the linters' languages
        run: |
          micromamba create --yes --prefix "$RUNNER_TEMP/languages" --channel conda-forge python=3.15 nodejs=26
          echo "$RUNNER_TEMP/languages/bin" >> "$GITHUB_PATH"
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask ci

  end-to-end:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests need root on Debian 12. They make network namespaces, and run containers in /tmp, which must not be an overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --volume /tmp
    strategy:
      fail-fast: false
      matrix:
        stage: [hosts, kubernetes]
    env:
      IS_NIGHTLY: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
    steps:
      - uses: actions/checkout@v5
        # The tests of upgrades compile earlier releases.
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          mount --make-rshared /
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
          rustup target add aarch64-apple-darwin x86_64-pc-windows-msvc
          micromamba create --yes --prefix /opt/languages --channel conda-forge python=3.15 nodejs=26 openjdk=25 maven=3.10
          echo /opt/languages/bin >> "$GITHUB_PATH"
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask test --only ${{ matrix.stage }}
        if: env.IS_NIGHTLY != 'true'
      - run: cargo xtask test --all --only ${{ matrix.stage == 'hosts' && 'plugin,unit,hosts,fuzz' || matrix.stage }}
        if: env.IS_NIGHTLY == 'true'
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.stage }}
          path: target/test-logs

  dockerfiles:
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: docker build -f docker/operator.Dockerfile -t operator . && docker run --rm operator --version
      - run: docker build -f docker/sidecar.Dockerfile -t sidecar . && docker run --rm --entrypoint /usr/sbin/nft sidecar --version
      - run: docker build -f docker/asterisk.Dockerfile -t asterisk docker && docker run --rm asterisk asterisk -V
