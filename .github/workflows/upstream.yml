# Checks for a new Qdrant release, and whether our patches and probes still match Qdrant's development branch. The
# daily run only checks that they apply, which takes seconds; weekly and manual runs also run the patches' tests,
# and Qdrant's own tests on a new release.
# A new release or a failure opens a pull request with the report as its description, for a maintainer to review.
name: upstream

on:
  schedule:
    - cron: "17 4 * * 1-6"
    - cron: "17 4 * * 0"
  workflow_dispatch:

permissions: {}

concurrency:
  group: upstream
  cancel-in-progress: false

jobs:
  # Runs third-party build scripts and tests, so its only permission is to read this repository.
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    permissions:
      contents: read
    outputs:
      release: ${{ steps.reports.outputs.release }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Reports
        id: reports
        env:
          TEST: ${{ github.event.schedule != '17 4 * * 1-6' && '--test' || '' }}
          # Debug info and incremental builds would fill the runner's disk.
          CARGO_INCREMENTAL: "0"
          CARGO_PROFILE_DEV_DEBUG: "0"
        run: |
          if [ -n "$TEST" ]; then
            # A runner has only 14 GB of free disk space; delete unused toolchains to get more.
            sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc
            rustup update stable
            sudo apt-get update
            sudo apt-get install --yes --no-install-recommends clang cmake libprotobuf-dev libunwind-dev pkg-config protobuf-compiler strace
            # Some proofs attach strace to a running Qdrant.
            sudo sysctl kernel.yama.ptrace_scope=0
          fi
          pinned() { sed -n "s/^$1 = \"\(.*\)\"$/\1/p" qdrant-src/pin.toml; }
          mirror="$RUNNER_TEMP/qdrant.git"
          git clone --quiet --mirror "$(pinned repository)" "$mirror"
          # Upstream's tag names are untrusted input, so accept only those in release format.
          newest="$(git -C "$mirror" tag --list | grep -Ex 'v[0-9]+\.[0-9]+\.[0-9]+' | sort --version-sort | tail -n 1)"
          higher="$(printf '%s\n' "$(pinned tag)" "$newest" | sort --version-sort | tail -n 1)"
          names=(dev)
          if [ "$higher" != "$(pinned tag)" ]; then names+=("$newest"); fi
          if [ -n "$TEST" ]; then echo "release=${names[1]:-}" >>"$GITHUB_OUTPUT"; fi
          mkdir reports
          # Create the status files first, so that the report job knows what was expected even if this step is killed.
          for name in "${names[@]}"; do echo missing >"reports/$name.status"; done
          for name in "${names[@]}"; do
            status=0
            timeout --kill-after=1m 170m cargo ci rebase "$name" --tree "$mirror" ${TEST:+"$TEST"} --json "reports/$name.json" \
              >"reports/$name.md" 2>"reports/$name.log" || status=$?
            echo "$status" >"reports/$name.status"
          done
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: reports
          path: reports

  # Runs Qdrant's own tests on a new release with our patches. It has the same single permission, for the same reason.
  suites:
    needs: check
    if: ${{ !cancelled() && needs.check.outputs.release != '' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Build
        env:
          RELEASE: ${{ needs.check.outputs.release }}
          CARGO_INCREMENTAL: "0"
          CARGO_PROFILE_DEV_DEBUG: "0"
        run: |
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet /opt/ghc
          rustup update stable
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends clang cmake libprotobuf-dev libunwind-dev pkg-config protobuf-compiler
          repository="$(sed -n 's/^repository = "\(.*\)"$/\1/p' qdrant-src/pin.toml)"
          git clone --quiet --depth 1 --branch "$RELEASE" "$repository" "$RUNNER_TEMP/qdrant"
          cargo ci patch apply --any-release --tree "$RUNNER_TEMP/qdrant"
          cargo build --locked --package entrypoint --bin entrypoint
          cd "$RUNNER_TEMP/qdrant"
          cargo build --locked --release --bin qdrant --config profile.release.opt-level=1 \
            --config 'profile.release.lto="off"' --config profile.release.codegen-units=256
          UV_PROJECT_ENVIRONMENT="$RUNNER_TEMP/venv" pipx run --spec uv==0.9.17 uv sync --frozen --project tests
      - name: Test
        run: |
          mkdir suites
          sudo PYTHON="$RUNNER_TEMP/venv/bin/python" ci/upstream-tests.sh "$RUNNER_TEMP/qdrant" \
            target/debug/entrypoint "$RUNNER_TEMP/qdrant/target/release/qdrant" | tee suites/report.md
        shell: bash # with pipefail
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: always()
        with:
          name: suites
          path: suites

  # Runs even if a previous job failed, because a failed scheduled run would otherwise go unnoticed.
  report:
    needs: [check, suites]
    if: always()
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write # pushes the branch of the pull request
      pull-requests: write
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        continue-on-error: true
        with:
          name: reports
          path: reports
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        if: needs.suites.result != 'skipped'
        continue-on-error: true
        with:
          name: suites
          path: suites
      - name: Pull requests
        env:
          SUITES: ${{ needs.suites.result }}
          GH_TOKEN: ${{ github.token }}
          TESTED: ${{ github.event.schedule != '17 4 * * 1-6' }}
          RUN: ${{ github.server_url }}/${{ github.repository }}/actions/runs/${{ github.run_id }}
        run: |
          gh auth setup-git
          base="$(git rev-parse HEAD)"
          maker=upstream@users.noreply.github.com
          failed=0

          # propose BRANCH TITLE: opens or updates a pull request with the working tree's changes and body.md. If a
          # maintainer has committed to the branch, only the title and description are updated.
          propose() {
            local branch="upstream/$1" title="$2" tip="" by="$maker" number
            git switch --quiet --force-create "$branch"
            git -c user.name=upstream -c "user.email=$maker" commit --quiet --all --allow-empty --message "$title"
            if git fetch --quiet origin "refs/heads/$branch"; then
              tip="$(git rev-parse FETCH_HEAD)"
              by="$(git show --no-patch --format=%ae FETCH_HEAD)"
            fi
            if [ "$by" = "$maker" ] && ! git diff --quiet "${tip:-$(git hash-object -t tree /dev/null)}" HEAD; then
              git push --quiet --force-with-lease="refs/heads/$branch:$tip" origin "$branch"
            fi
            number="$(gh pr list --head "$branch" --state open --json number --jq '.[0].number // empty')"
            if [ -z "$number" ]; then
              gh pr create --head "$branch" --title "$title" --body-file body.md || failed=1
            elif [ "$TESTED" = true ] || [[ "$title" != *"all checks passed"* ]]; then
              # A daily run that passes must not replace the results of the tests.
              gh pr edit "$number" --title "$title" --body-file body.md || failed=1
            fi
            git switch --quiet --detach "$base"
          }

          rustup update stable
          mkdir -p reports
          [ -e reports/dev.status ] || echo missing >reports/dev.status
          for file in reports/*.status; do
            name="$(basename "$file" .status)"
            case "$(cat "$file")" in
              0) verdict="all checks passed" ;;
              1) verdict="some checks failed" ;;
              *) verdict="the checks could not run" ;;
            esac
            # Report the development branch only on failure, but always report a new release.
            if [ "$name" = dev ]; then
              if [ "$verdict" = "all checks passed" ]; then continue; fi
            else
              if [ "$TESTED" != true ]; then
                verdict="$verdict; not built or tested"
              elif [ "$SUITES" != success ]; then
                verdict="${verdict/all checks/our checks}; Qdrant's own tests did not pass"
              fi
              cargo ci pin set "$name" >>"reports/$name.log" 2>&1 || verdict="$verdict; the pin could not be set"
              cargo ci pin resolve >>"reports/$name.log" 2>&1 || verdict="$verdict; digests are missing"
            fi
            # A pull request description is limited to 65,536 characters.
            {
              printf 'Qdrant %s: %s. [The run](%s)\n\n' "$name" "$verdict" "$RUN"
              head -c 48000 "reports/$name.md" || echo "**The report is missing**: the check crashed or timed out."
              if [ "$name" != dev ] && [ "$TESTED" = true ]; then
                printf "\n\n## Qdrant's own tests\n\n"
                if [ -s suites/report.md ]; then head -c 8000 suites/report.md; else echo "**They did not run.**"; fi
              fi
              printf '\n\n~~~\n%s\n~~~\n' "$(tail -c 8000 "reports/$name.log")"
            } >body.md
            propose "$name" "Qdrant $name: $verdict"
          done

          # Resolve the digests of images that are pinned by tag only.
          cargo ci pin resolve >body.md || failed=1
          if ! git diff --quiet; then propose digests "Pin the Dockerfile's images by digest"; fi
          exit "$failed"
