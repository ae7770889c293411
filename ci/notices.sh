#!/usr/bin/env bash
# Collects the licenses and notices of a program's dependencies with cargo-about or npm; nothing is compiled. OUT gets
# INDEX.tsv, a directory with each package's own files, and for crates LICENSES.txt.
#
#   ci/notices.sh crates OUT MANIFEST [--features F]   the crates of a package; run it in the package's workspace
#   ci/notices.sh npm OUT SBOM                         the packages in the output of `npm sbom --sbom-format spdx`
#   ci/notices.sh check OUT…                           fails unless each OUT has an index and license texts
set -euo pipefail
refuse() { echo "$0: $*" >&2; exit 1; }

# collect FROM TO [FIND_OPTION…]: includes subdirectories, because bundled C libraries have their own licenses.
collect() {
    mkdir -p "$2"
    (cd "$1" && find . "${@:3}" -type f -regextype posix-extended \
        -iregex '.*/((un)?licen[cs]es?|copying|copyright|notices?|third.?party.?(notice|licen[cs]e)[a-z]*)([-._][^/]*|/[^/]*)?' \
        ! -iregex '.*\.(rs|[cm]?js|ts|map|py|sh)' -exec cp --parents --no-preserve=mode --target-directory "$2" {} +)
    rmdir --ignore-fail-on-non-empty "$2"
}

crates() {
    local host name source folder
    host="$(rustc --print host-tuple)"
    cargo fetch --quiet --locked
    cargo about generate --config "$(dirname "$0")/notices.toml" --frozen --target "$host" --format json \
        --output-file "$work/about" --manifest-path "$@"
    jq --raw-output '.licenses[]
        | "=== \(.name): \([.used_by[].crate | "\(.name) \(.version)"] | unique | join(", "))\n\n\(.text)\n"' \
        "$work/about" >"$out/LICENSES.txt"
    # The program's own crates have no source.
    jq '.crates[] | select(.package.source) | .package + {license}' "$work/about" >"$work/crates"
    jq --raw-output 'select(.license == "Unknown") | .name' "$work/crates" >"$work/unknown"
    [ ! -s "$work/unknown" ] || refuse "no license found for $(xargs <"$work/unknown"): clarify it in ci/notices.toml"
    jq --raw-output '[.name, .version, .license, .repository, (.authors | join(", "))] | @tsv' \
        "$work/crates" >>"$out/INDEX.tsv"
    # cargo-about leaves out NOTICE files and the licenses of bundled C libraries.
    jq --raw-output '["\(.name)-\(.version)", .source, .manifest_path] | @tsv' "$work/crates" |
        while IFS=$'\t' read -r name source folder; do
            folder="$(dirname "$folder")"
            # A crate in a git repository usually relies on the license at the repository's root.
            if [[ "$source" == git+* ]]; then
                collect "$(git -C "$folder" rev-parse --show-toplevel)" "$out/$name" -maxdepth 1
            fi
            collect "$folder" "$out/$name"
        done
    cp "$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html" "$out/rust-standard-library.html"
}

npm_packages() {
    local archive name
    jq --raw-output '.packages[] | [.name, .versionInfo, .licenseDeclared, .homepage] | @tsv' "$1" >>"$out/INDEX.tsv"
    # The registry has neither the application itself nor its dependencies from git. Those are only in the index.
    jq --raw-output '.packages[] | select(.packageFileName != "" and (.downloadLocation | startswith("git") | not))
        | "\(.name)@\(.versionInfo)"' "$1" | sort --unique >"$work/used"
    (cd "$work" && xargs --no-run-if-empty npm pack --ignore-scripts --loglevel error -- <used >/dev/null)
    for archive in "$work"/*.tgz; do
        name="$(basename "$archive" .tgz)"
        mkdir "$work/package"
        tar --extract --file "$archive" --directory "$work/package" --strip-components 1 --warning no-unknown-keyword
        # Some archives have directories without the execute permission.
        chmod -R u+rwX "$work/package"
        collect "$work/package" "$out/$name"
        rm -rf "$work/package"
    done
}

check() {
    local folder
    for folder in "$@"; do
        [ "$(wc -l <"$folder/INDEX.tsv")" -gt 1 ] || refuse "$folder lists no packages"
        grep --recursive --quiet 'Permission is hereby granted' "$folder"/*/ || refuse "$folder has no license texts"
    done
}

case "${1:-} $#" in
    'check 1' | 'crates '[12]) refuse "missing arguments; see the top of this file" ;;
    check\ *) check "${@:2}" ;;
    crates\ * | 'npm 3')
        mkdir -p "$2"
        out="$(realpath "$2")" work="$(mktemp -d)"
        trap 'rm -rf "$work"' EXIT
        printf 'package\tversion\tlicense\tsource\tauthors\n' >"$out/INDEX.tsv"
        if [ "$1" = crates ]; then crates "${@:3}"; else npm_packages "$3"; fi
        check "$out"
        ;;
    *) refuse "expected crates, npm or check; see the top of this file" ;;
esac
