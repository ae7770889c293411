#!/usr/bin/env bash
# Collects the license and notice files of a program's dependencies, as their authors published them. Cargo and npm
# select and fetch the packages; nothing is compiled. OUT gets a directory for each package, and INDEX.tsv.
#
#   ci/notices.sh crates OUT PACKAGE [CARGO_OPTION…]   the crates of a package in the current workspace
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
    local package="$1" host name source folder
    shift
    host="$(rustc --print host-tuple)"
    cargo tree --locked --package "$package" --edges normal --prefix none --format '{p}' "$@" >"$work/used"
    cargo metadata --locked --format-version 1 --filter-platform "$host" "$@" | jq --rawfile used "$work/used" '
        ($used | split("\n") | map(split(" ")[:2] | join(" "))) as $used | .workspace_members as $own
        | .packages[] | select((.id | IN($own[]) | not) and ("\(.name) v\(.version)" | IN($used[])))' >"$work/crates"
    jq --raw-output '[.name, .version, .license // .license_file, .repository, (.authors | join(", "))] | @tsv' \
        "$work/crates" >>"$out/INDEX.tsv"
    jq --raw-output '["\(.name)-\(.version)", .source // "path", .manifest_path] | @tsv' "$work/crates" |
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
