# Builds and starts the image on both architectures, and runs .ci/run with its Qdrant. Tier 3
# and the exhaustive model checks run nightly, for releases and on request.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:
  workflow_call:
    outputs:
      qdrant:
        description: The name of the patched Qdrant image, without the -ARCHITECTURE suffix.
        value: ${{ jobs.image.outputs.qdrant }}

permissions: {}

concurrency:
  group: ci-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  # Only the newest commit of a pull request matters. Runs on main are not cancelled, because others reuse their image.
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # The patched Qdrant is tagged with a hash of its inputs, so all branches and releases share one build of it.
  image:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    permissions:
      contents: read
      packages: write
    outputs:
      qdrant: ${{ steps.name.outputs.image }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Compute the name of Qdrant's image
        id: name
        env:
          MADE_OF: ${{ hashFiles('qdrant-src/pin.toml', 'patches/**', 'ci/src/patch/**', 'ci/notices.*', 'Dockerfile') }}
        run: echo "image=ghcr.io/${GITHUB_REPOSITORY,,}/qdrant:${MADE_OF:0:16}" >>"$GITHUB_OUTPUT"
      - name: Build Qdrant unless its image exists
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
      - name: Build the final image
        env:
          IMAGE: ${{ steps.name.outputs.image }}-${{ matrix.architecture }}
        run: docker build --build-context "qdrant-from-source=docker-image://$IMAGE" --tag qdrant-ecs .
      - name: Check the license, the statement of changes and the notices
        run: |
          docker cp "$(docker create qdrant-ecs):/qdrant" out
          grep --quiet 'Apache License' out/licenses/qdrant/LICENSE
          grep --quiet write-fence out/licenses/qdrant/CHANGES.md
          ci/notices.sh check out/licenses/{entrypoint-crates,qdrant-crates,dashboard-packages}
      - name: Start the image
        run: ci/image.sh --image qdrant-ecs
      # The override only replaces the stage that compiles our Qdrant with its result from above.
      - name: Build and start six containers as the README says
        env:
          IMAGE: ${{ steps.name.outputs.image }}-${{ matrix.architecture }}
        run: |
          echo "services: {qdrant: {build: {additional_contexts: ['qdrant-from-source=docker-image://$IMAGE']}}}" >compose.override.yaml
          trap 'docker compose logs --tail 50' ERR
          docker compose up --detach
          docker compose exec -T --index 1 qdrant cat /qdrant/qdrant | cmp - out/qdrant
          for index in 1 2 3 4 5 6; do
            curl --fail --silent --show-error --max-time 10 --retry 60 --retry-delay 2 --retry-all-errors \
              "http://$(docker compose port --index "$index" qdrant 6336)/readyz"
          done
          docker compose exec --index 1 qdrant entrypoint peers
          curl --fail-with-body --header 'api-key: only-for-a-trial' --header 'content-type: application/json' --request PUT \
            --data '{"vectors": {"size": 4, "distance": "Dot"}}' \
            "http://$(docker compose port --index 1 qdrant 6333)/collections/notes"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: qdrant-${{ matrix.architecture }}
          path: |
            out/qdrant
            out/static/openapi.json
          if-no-files-found: error
          retention-days: 3

  lanes:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 360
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
      # The linters are pinned apart from the Dockerfile, so that a new base image brings no new lints.
      - name: Install the workspace's Rust version
        run: |
          rust="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          rustup toolchain install "$rust" --profile minimal --component clippy,rustfmt
          rustup default "$rust"
          # A runner has only 14 GB of free disk space; delete unused toolchains to get more.
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends libunwind8 rclone
          chmod 0755 out/qdrant
          out/qdrant --version
      # A runner has no micromamba. With these and rclone, .ci/run can install everything else.
      - name: Install the page's linters
        run: | # zizmor: ignore[adhoc-packages] both versions are exact, and neither has third-party dependencies
          npm install --prefix "$RUNNER_TEMP/linters" --ignore-scripts typescript@5.9.3 @biomejs/biome@2.4.10
          echo "$RUNNER_TEMP/linters/node_modules/.bin" >>"$GITHUB_PATH"
      - name: Install the packages of the browser test
        run: |
          python3 -m venv "$RUNNER_TEMP/acceptance"
          "$RUNNER_TEMP/acceptance/bin/pip" install --requirement testing/acceptance/requirements.txt
      # Partitions, full disks and PID namespaces need root. sudo resets PATH and HOME, which lead to the Rust toolchain.
      - name: Run the lanes as root, including the real Qdrant and the image
        run: |
          sudo --preserve-env=CI,IMAGE_PULL,SCENARIOS env PATH="$PATH" HOME="$HOME" \
            PYTHON="$RUNNER_TEMP/acceptance/bin/python" QDRANT_BIN="$PWD/out/qdrant" .ci/run
        env:
          IMAGE_PULL: "1"
          SCENARIOS: ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag') && 'all' || '' }}

  # The exhaustive model checks need all cores, so they get their own runner.
  model:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: |
          rust="$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
          rustup toolchain install "$rust" --profile minimal
          MODEL_LONG=1 cargo "+$rust" test --locked --package planner -- --include-ignored --skip repair::speed::

  # Lints the workflows. `.ci/run` lints everything else.
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      - run: pipx run --spec zizmor==1.33.1 zizmor --offline .github/workflows
