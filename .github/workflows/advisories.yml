# Checks the lock files of both programs in the image against RustSec. New advisories appear without a change of ours,
# so it also runs daily.
name: advisories

on:
  pull_request:
    paths: [Cargo.lock, qdrant-src/pin.toml, docs/development/upstream.md, ci/advisories.sh]
  schedule:
    - cron: "29 5 * * *"
  workflow_dispatch:

permissions: {}

concurrency:
  group: advisories-${{ github.ref }}
  cancel-in-progress: true

jobs:
  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-audit@0.23.0
      - name: Fetch the pinned Qdrant as the image's build does
        run: docker build --target qdrant-src --output "$RUNNER_TEMP/qdrant" .
      - run: ci/advisories.sh "$RUNNER_TEMP/qdrant/Cargo.lock"
