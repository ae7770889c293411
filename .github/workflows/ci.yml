# .ci/run defines the checks. This workflow only chooses the runners and the Qdrant binary.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    outputs:
      qdrant:
        description: The name of the patched Qdrant image, without the -ARCHITECTURE suffix.
        value: ${{ jobs.qdrant.outputs.image }}

permissions: {}

concurrency:
  group: ci-${{ github.workflow }}-${{ github.ref }}
  # Only the newest commit of a pull request matters. Runs on main are not cancelled, because others reuse their image.
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # Builds the patched Qdrant. The tag is a hash of the inputs, so all branches and releases share one build.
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
      - name: Compute the image name
        id: name
        env:
          MADE_OF: ${{ hashFiles('qdrant-src/pin.toml', 'patches/**', 'ci/src/patch/**', 'ci/notices.*', 'Dockerfile') }}
        run: echo "image=ghcr.io/${GITHUB_REPOSITORY,,}/qdrant:${MADE_OF:0:16}" >>"$GITHUB_OUTPUT"
      - name: Build the image unless it exists
        env:
          IMAGE: ${{ steps.name.outputs.image }}-${{ matrix.architecture }}
          TOKEN: ${{ github.token }}
          FORK: ${{ github.event.pull_request.head.repo.fork }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          if ! docker pull "$IMAGE"; then
            # A runner has only 14 GB of free disk space; delete unused toolchains to get more.
            sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc
            docker build --target qdrant-from-source --tag "$IMAGE" .
            # Pull requests from forks get a read-only token.
            if [ "$FORK" != true ]; then docker push "$IMAGE"; fi
          fi
          container="$(docker create "$IMAGE" none)"
          docker cp "$container:/qdrant" qdrant
          docker cp "$container:/licenses" licenses
      - name: Check the license, the statement of changes and the notices
        run: |
          grep --quiet 'Apache License' licenses/qdrant/LICENSE
          grep --quiet write-fence licenses/qdrant/CHANGES.md
          ci/notices.sh check licenses/qdrant-crates licenses/dashboard-packages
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
          # The released versions are built from git history.
          fetch-depth: 0
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: qdrant-amd64
          path: out
      # The runner includes rustup, so no third-party action is needed to install Rust.
      - name: Install the Dockerfile's Rust version and cargo-about, Qdrant's libraries, promtool, HAProxy and restic
        run: |
          rust="$(sed -n 's/^FROM rust:\([0-9.]*\).*/\1/p' Dockerfile)"
          rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
          rustup default "$rust"
          cargo install --locked --features cli "$(grep -o 'cargo-about@[0-9.]*' Dockerfile)"
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends haproxy libunwind8 prometheus restic
          # If user-mode-linux cannot be installed, the NFS lane is skipped.
          sudo apt-get install --yes --no-install-recommends kmod nfs-kernel-server user-mode-linux ||
            echo "::warning::could not install user-mode-linux; the NFS lane will be skipped"
          chmod 0755 out/qdrant
          out/qdrant --version
      - name: Install the packages of the browser test
        run: |
          python3 -m venv "$RUNNER_TEMP/acceptance"
          "$RUNNER_TEMP/acceptance/bin/pip" install --requirement ci/acceptance/requirements.txt
      - name: Run all lanes, including the real Qdrant and the image
        run: PYTHON="$RUNNER_TEMP/acceptance/bin/python" QDRANT_BIN="$PWD/out/qdrant" .ci/run
        env:
          IMAGE_PULL: "1"
          SCENARIOS: all

  # The exhaustive model checks need all cores, so they get their own runner.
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

  # Lints the workflows and shell scripts. The runner has every tool except actionlint and zizmor.
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: shellcheck --severity warning .ci/run ci/image.sh ci/acceptance.sh ci/extremes.sh ci/notices.sh ci/test_image.sh
      - run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      - run: pipx run --spec zizmor==1.33.1 zizmor --offline .github/workflows
