#!/usr/bin/env bash
# Lists what the output of .ci/run reports as skipped, by reason. Fails on a reason that is not in the table "What is
# skipped" of docs/development/testing.md.
#
#   ci/skips.sh LOG
set -euo pipefail
[ "$#" = 1 ] || { echo "$0: expected one argument, LOG" >&2 && exit 2; }
page="$(dirname "${BASH_SOURCE[0]}")/../docs/development/testing.md"

# Each piece of code in the table's first column is a part of a reason.
# shellcheck disable=SC2016 # the backticks are Markdown's
mapfile -t listed < <(sed -n '/^## What is skipped/,/^## /s/^| \([^|]*\) |.*/\1/p' "$page" | grep -o '`[^`]*`' | tr -d '`')
mapfile -t skips < <(sed -nE 's/^(.* )?skipped: //p' "$1")

declare -A counts=()
status=0
for skip in "${skips[@]}"; do
    for reason in "${listed[@]}"; do
        if [[ "$skip" == *"$reason"* ]]; then
            counts[$reason]=$((${counts[$reason]:-0} + 1))
            continue 2
        fi
    done
    echo "not listed in docs/development/testing.md: $skip"
    status=1
done
for reason in "${!counts[@]}"; do printf '%5d times: %s\n' "${counts[$reason]}" "$reason"; done | sort --reverse
exit "$status"
