# The same lanes as everywhere: .ci/run decides what is checked, this file only where, and with which Qdrant.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    outputs:
      qdrant:
        description: The image that holds Qdrant, without the -ARCHITECTURE at its end.
        value: ${{ jobs.qdrant.outputs.image }}

permissions: {}

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  # Of a pull request only the newest state counts. A push to main waits: others use what is being built.
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # Qdrant with our patches. Its name says what it is made of, so that it is built once for all branches and releases.
  qdrant:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    permissions:
      contents: read
      packages: write
    outputs:
      image: ${{ steps.name.outputs.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Its name
        id: name
        env:
          MADE_OF: ${{ hashFiles('qdrant-src/pin.toml', 'patches/**', 'ci/src/patch/**', 'Dockerfile') }}
        run: echo "image=ghcr.io/${GITHUB_REPOSITORY,,}/qdrant:${MADE_OF:0:16}" >>"$GITHUB_OUTPUT"
      - name: Build it, unless it is there
        env:
          IMAGE: ${{ steps.name.outputs.image }}-${{ matrix.architecture }}
          TOKEN: ${{ github.token }}
          FORK: ${{ github.event.pull_request.head.repo.fork }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          if ! docker pull "$IMAGE"; then
            # A runner has 14 GB of disk to spare; these are some more.
            sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc
            docker build --target qdrant-from-source --tag "$IMAGE" .
            # The token of a pull request from a fork may only read.
            if [ "$FORK" != true ]; then docker push "$IMAGE"; fi
          fi
          docker cp "$(docker create "$IMAGE" none):/qdrant" qdrant
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: qdrant-${{ matrix.architecture }}
          path: qdrant
          if-no-files-found: error
          retention-days: 3

  lanes:
    needs: qdrant
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
          # The released version is built from the history.
          fetch-depth: 0
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: qdrant-amd64
          path: out
      # The runner brings rustup; no action of others is needed for the compiler.
      - name: Rust of the Dockerfile, what Qdrant needs, promtool for the tests of metrics and alarms, a load balancer
        run: |
          rust="$(sed -n 's/^FROM rust:\([0-9.]*\).*/\1/p' Dockerfile)"
          rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
          rustup default "$rust"
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends haproxy libunwind8 prometheus restic
          # Where the runner has no such guest, the NFS lane says that it is skipped.
          sudo apt-get install --yes --no-install-recommends kmod nfs-kernel-server user-mode-linux ||
            echo "::warning::no user-mode-linux"
          chmod 0755 out/qdrant
          out/qdrant --version
      - name: Lanes, with Qdrant itself and the image
        run: QDRANT_BIN="$PWD/out/qdrant" .ci/run
        env:
          IMAGE_PULL: "1"
          SCENARIOS: all

  # The exhaustive searches want all cores of a machine.
  model:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          rust="$(sed -n 's/^FROM rust:\([0-9.]*\).*/\1/p' Dockerfile)"
          rustup toolchain install "$rust" --profile minimal
          MODEL_LONG=1 cargo "+$rust" test --locked --package planner

  # The workflows and scripts themselves. All but the linters is on the runner.
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: shellcheck --severity warning .ci/run ci/image.sh
      - run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      - run: pipx run --spec zizmor==1.33.1 zizmor --offline .github/workflows
