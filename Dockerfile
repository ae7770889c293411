# Qdrant with the entrypoint as PID 1, on slim Debian as a non-root user. docs/development/image.md lists the build arguments.

# source | official | binary
ARG QDRANT_FROM=source
# source | binary
ARG ENTRYPOINT_FROM=source
# 1 | 0: whether to collect the notices of crates and dashboard packages. An image that you distribute needs them.
ARG NOTICES=1
# Each of these can be a stage of this file or any other image.
ARG RUST_IMAGE=rust
ARG RUNTIME_BASE=debian
ARG QDRANT_IMAGE=official
ARG QDRANT_BINARY_IMAGE=scratch
ARG ENTRYPOINT_BINARY_IMAGE=scratch

# All images are named here, because dependency bots do not read ARG values. A release requires NAME:TAG@sha256:….
# The builder uses an older Debian than the runtime, so the binaries never need a newer libc than the runtime has.
FROM rust:1.100.1-bookworm AS rust
FROM debian:13-slim AS debian
FROM qdrant/qdrant:v1.19.0 AS official

FROM ${RUST_IMAGE} AS compiler
RUN cargo install --locked cargo-auditable@0.7.8
# Keep symbols for panic backtraces. Use thin LTO, because fat LTO of Qdrant needs more memory than many machines have.
ENV CARGO_INCREMENTAL=0 CARGO_PROFILE_RELEASE_LTO=thin CARGO_PROFILE_RELEASE_STRIP=debuginfo CARGO_TARGET_DIR=/target

FROM ${RUST_IMAGE} AS notice-tools
# cargo-about runs for seconds, so its full optimisation would cost more time than it saves.
RUN apt-get update && apt-get install --yes --no-install-recommends jq \
    && CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_OPT_LEVEL=1 \
        cargo install --locked --features cli cargo-about@0.9.3

# Cargo's own lock is outside the cached directories, so only steps that share a locked /target share a registry cache.
# Cargo compares modification times and a cached target directory may be newer than the sources, hence each `touch`.
FROM compiler AS ours
WORKDIR /ours
COPY . .

FROM ours AS entrypoint-built
RUN --mount=type=cache,id=ours-registry,target=/usr/local/cargo/registry \
    --mount=type=cache,id=ours,target=/target,sharing=locked \
    find . -type f -exec touch {} + \
    && cargo auditable build --release --locked --package entrypoint && cp /target/release/entrypoint /

FROM notice-tools AS entrypoint-licenses
WORKDIR /ours
COPY . .
RUN ci/notices.sh crates /licenses/entrypoint-crates entrypoint/Cargo.toml

FROM scratch AS entrypoint-notices-0
COPY --from=entrypoint-built /entrypoint /
FROM entrypoint-notices-0 AS entrypoint-notices-1
COPY --from=entrypoint-licenses /licenses /licenses
FROM entrypoint-notices-${NOTICES} AS entrypoint-from-source

FROM ${ENTRYPOINT_BINARY_IMAGE} AS entrypoint-binary
FROM scratch AS entrypoint-from-binary
# If this fails with "not found", pass --build-context entrypoint-binary=DIR, where DIR contains `entrypoint`.
COPY --from=entrypoint-binary /entrypoint /
COPY --from=entrypoint-binary /license[s] /licenses

# Git verifies the fetched source against the pinned commit hash. Qdrant's build reads that hash from GIT_COMMIT_ID.
FROM ${RUST_IMAGE} AS qdrant-fetched
COPY qdrant-src/pin.toml /
WORKDIR /source
RUN pinned() { sed -n "s/^$1 = \"\(.*\)\"/\1/p" /pin.toml; }; commit="$(pinned commit)"; \
    [ -n "$commit" ] || { echo 'qdrant-src/pin.toml has no line commit = "HASH"' >&2; exit 1; }; \
    git init --quiet && git fetch --quiet --depth 1 "$(pinned repository)" "$commit" && git checkout --quiet FETCH_HEAD \
    && rm -rf .git && mkdir -p .cargo && printf '[env]\nGIT_COMMIT_ID = "%s"\n' "$commit" >>.cargo/config.toml

FROM scratch AS qdrant-src
COPY --from=qdrant-fetched /source /

FROM ours AS qdrant-patched
COPY --from=qdrant-src / /qdrant
# Not the entrypoint's caches: Qdrant's build would wait for their lock while one core compiles the entrypoint.
RUN --mount=type=cache,id=patcher-registry,target=/usr/local/cargo/registry \
    --mount=type=cache,id=patcher,target=/target,sharing=locked \
    find . -type f -exec touch {} + \
    && cargo ci patch apply --any-release --tree /qdrant \
    && cargo ci patch changes --tree /qdrant >/CHANGES.md

# COPY is cached by content, so Qdrant is rebuilt only when the patched source changes.
FROM compiler AS qdrant-built
RUN apt-get update && apt-get install --yes --no-install-recommends \
        clang cmake libprotobuf-dev libunwind-dev pkg-config protobuf-compiler
WORKDIR /build
COPY --from=qdrant-patched /qdrant .
# Upstream uses one codegen unit, which leaves all cores but one idle for each of its large crates.
ARG QDRANT_CODEGEN_UNITS=16
ARG QDRANT_JOBS=default
# An arm64 kernel may use 64 KiB pages, and jemalloc fails to start there if it was built for smaller ones.
ARG TARGETARCH
# Debian's libunwind-ptrace gets liblzma's symbols through libunwind, which Rust's default linker rejects without the flag.
RUN --mount=type=cache,id=qdrant-registry,target=/usr/local/cargo/registry \
    --mount=type=cache,id=qdrant-git,target=/usr/local/cargo/git \
    --mount=type=cache,id=qdrant,target=/target,sharing=locked \
    if [ "$TARGETARCH" = arm64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi; find . -type f -exec touch {} + \
    && export CARGO_PROFILE_RELEASE_CODEGEN_UNITS="$QDRANT_CODEGEN_UNITS" CARGO_BUILD_JOBS="$QDRANT_JOBS" \
    && cargo auditable rustc --release --locked --features stacktrace --bin qdrant \
        -- -C link-arg=-Wl,--allow-shlib-undefined \
    && cp /target/release/qdrant /

FROM ${QDRANT_IMAGE} AS qdrant-official
FROM scratch AS web-ui
COPY --from=qdrant-official /qdrant/static /

# Separate from the build, so that a change here does not recompile Qdrant.
FROM notice-tools AS qdrant-licenses
RUN apt-get update && apt-get install --yes --no-install-recommends npm
WORKDIR /build
COPY ci/notices.sh ci/notices.toml /
COPY --from=qdrant-patched /qdrant .
RUN /notices.sh crates /licenses/qdrant-crates Cargo.toml --features stacktrace
COPY --from=web-ui / /static
RUN sbom=/static/qdrant-web-ui.spdx.json; \
    if [ -e "$sbom" ]; then /notices.sh npm /licenses/dashboard-packages "$sbom"; \
    else echo "warning: the dashboard has no $sbom, so the image has no notices for its packages" >&2; fi

FROM scratch AS qdrant-notices-0
COPY --from=qdrant-built /qdrant /
COPY --from=qdrant-built /build/config /config
COPY --from=qdrant-patched /qdrant/LICENSE /qdrant/NOTIC[E] /CHANGES.md /licenses/qdrant/
COPY --from=web-ui / /static
FROM qdrant-notices-0 AS qdrant-notices-1
COPY --from=qdrant-licenses /licenses /licenses
FROM qdrant-notices-${NOTICES} AS qdrant-from-source

FROM scratch AS qdrant-from-official
COPY --from=qdrant-official /qdrant/qdrant /
COPY --from=qdrant-official /qdrant/config /config
COPY --from=web-ui / /static

FROM ${QDRANT_BINARY_IMAGE} AS qdrant-binary
FROM scratch AS qdrant-from-binary
# If this fails with "not found", pass --build-context qdrant-binary=DIR, where DIR contains `qdrant`.
# The bracket globs make the other directories optional.
COPY --from=qdrant-binary --chmod=0755 /qdrant /
COPY --from=qdrant-binary /confi[g] /config
COPY --from=qdrant-binary /stati[c] /static
COPY --from=qdrant-binary /license[s] /licenses

FROM qdrant-from-${QDRANT_FROM} AS qdrant
FROM entrypoint-from-${ENTRYPOINT_FROM} AS entrypoint

FROM ${RUNTIME_BASE} AS runtime
# A snapshot.debian.org timestamp such as 20261120T000000Z; leave empty for the current packages.
ARG APT_SNAPSHOT=
# Qdrant panics at startup without CA certificates, and needs libunwind for stack traces. Chart.js draws the status
# page's graphs.
RUN if [ -n "$APT_SNAPSHOT" ]; then \
        sed -i "s#http://deb.debian.org#http://snapshot.debian.org/archive#; s#^URIs: .*#&/$APT_SNAPSHOT#" \
            /etc/apt/sources.list.d/debian.sources \
        && echo 'Acquire::Check-Valid-Until "false";' >/etc/apt/apt.conf.d/99snapshot || exit 1; \
    fi; \
    apt-get update && apt-get install --yes --no-install-recommends ca-certificates libjs-chart.js libunwind8 tzdata \
    && rm -rf /var/lib/apt/lists/*
# Set the owner before the directories become volumes: Fargate and Docker copy the owner and mode from the image to an
# empty volume. Everything else belongs to root, so the service cannot modify its own binaries.
RUN useradd --uid 1000 --user-group --home-dir /qdrant --no-create-home --shell /usr/sbin/nologin qdrant \
    && install --directory --owner 1000 --group 1000 --mode 0750 \
        /qdrant/storage /qdrant/storage.proof /qdrant/snapshots
COPY --from=qdrant / /qdrant/
# Turns Qdrant's telemetry off even if it runs without the entrypoint. Every other file and the variable override this file.
RUN mkdir -p /qdrant/config && cd /qdrant/config && touch config.yaml \
    && sed -i '/^telemetry_disabled:/d' config.yaml && printf '\ntelemetry_disabled: true\n' >>config.yaml
COPY --from=entrypoint --chmod=0755 /entrypoint /qdrant/
COPY --from=entrypoint /license[s] /qdrant/licenses
COPY LICENSE /qdrant/

WORKDIR /qdrant
USER 1000:1000
# By default Qdrant writes its init file to the working directory, which is read-only here.
ENV PATH=/qdrant:$PATH TZ=Etc/UTC RUN_MODE=production QDRANT_INIT_FILE_PATH=/tmp/.qdrant-initialized
VOLUME ["/qdrant/storage", "/qdrant/storage.proof", "/qdrant/snapshots", "/tmp"]
# REST, gRPC, peer-to-peer and control ports. Clients need only the first two and the control port's health checks.
EXPOSE 6333 6334 6335 6336
STOPSIGNAL SIGTERM
# Checks only that the entrypoint's loop is running, not quorum or load, so that a busy node is never replaced.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["/qdrant/entrypoint", "health"]
ENTRYPOINT ["/qdrant/entrypoint"]

# A label cannot be read from a file, so this repeats the version in Cargo.toml. ci/image.sh compares them.
ARG VERSION=0.6.0
ARG REVISION=
ARG CREATED=
ARG SOURCE=
LABEL org.opencontainers.image.title="qdrant-ecs" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.created="$CREATED" \
      org.opencontainers.image.source="$SOURCE"
