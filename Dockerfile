# Qdrant, and the entrypoint as PID 1, on a slim Debian without root. What can be given and changed: docs/image.md.

# source | official | binary
ARG QDRANT_FROM=source
# source | binary
ARG ENTRYPOINT_FROM=source
# Each a stage of this file, or any other image.
ARG RUST_IMAGE=rust
ARG RUNTIME_BASE=debian
ARG QDRANT_IMAGE=official
ARG QDRANT_BINARY_IMAGE=scratch
ARG ENTRYPOINT_BINARY_IMAGE=scratch

# The only place that names images, for bots read no ARG. A release wants each as NAME:TAG@sha256:….
# An older Debian than the one that runs it, so that no newer libc is asked for than is there.
FROM rust:1.97.1-bookworm AS rust
FROM debian:13-slim AS debian
FROM qdrant/qdrant:v1.19.0 AS official

FROM ${RUST_IMAGE} AS compiler
RUN apt-get update && apt-get install --yes --no-install-recommends \
        clang cmake libprotobuf-dev libunwind-dev pkg-config protobuf-compiler \
    && cargo install --locked cargo-auditable@0.7.7
# Functions keep their names: a panic's backtrace is made of them. A fat link of Qdrant takes more memory than many machines have.
ENV CARGO_INCREMENTAL=0 CARGO_PROFILE_RELEASE_LTO=thin CARGO_PROFILE_RELEASE_STRIP=debuginfo CARGO_TARGET_DIR=/target

# Cargo goes by time, and a target folder that is kept may be newer than the files of another checkout: hence each `touch`.
FROM compiler AS ours
WORKDIR /ours
COPY . .

FROM ours AS entrypoint-from-source
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,id=ours,target=/target,sharing=locked \
    find . -type f -exec touch {} + \
    && cargo auditable build --release --locked --package entrypoint && cp /target/release/entrypoint /

FROM ${ENTRYPOINT_BINARY_IMAGE} AS entrypoint-binary
FROM scratch AS entrypoint-from-binary
# Not found? Give --build-context entrypoint-binary=DIR with DIR/entrypoint.
COPY --from=entrypoint-binary /entrypoint /

# Git holds what it gets to the hash that it asked for. Qdrant's build wants to know the commit.
FROM ${RUST_IMAGE} AS qdrant-fetched
ARG QDRANT_PIN=upstream
COPY qdrant-src/pin.toml /
WORKDIR /source
RUN pinned() { sed -n "/^\[$QDRANT_PIN]/,/^\[/s/^$1 = \"\(.*\)\"/\1/p" /pin.toml; }; commit="$(pinned commit)"; \
    [ -n "$commit" ] || { echo "QDRANT_PIN=$QDRANT_PIN is no release of qdrant-src/pin.toml" >&2; exit 1; }; \
    git init --quiet && git fetch --quiet --depth 1 "$(pinned repository)" "$commit" && git checkout --quiet FETCH_HEAD \
    && rm -rf .git && mkdir -p .cargo && printf '[env]\nGIT_COMMIT_ID = "%s"\n' "$commit" >>.cargo/config.toml

FROM scratch AS qdrant-src
COPY --from=qdrant-fetched /source /

FROM ours AS qdrant-patched
ARG QDRANT_PATCHED=1
COPY --from=qdrant-src / /qdrant
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,id=ours,target=/target,sharing=locked \
    find . -type f -exec touch {} + \
    && { [ "$QDRANT_PATCHED" = 0 ] || cargo ci patch apply --any-release --tree /qdrant; }

# What is copied counts by its content: only another source, patched, is built again.
FROM compiler AS qdrant-built
WORKDIR /build
COPY --from=qdrant-patched /qdrant .
# Pages of 64 KiB are what an arm64 kernel may have; an allocator made for smaller ones does not start on it.
ARG TARGETARCH
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/usr/local/cargo/git \
    --mount=type=cache,id=qdrant,target=/target,sharing=locked \
    if [ "$TARGETARCH" = arm64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi; find . -type f -exec touch {} + \
    && cargo auditable build --release --locked --features stacktrace --bin qdrant && cp /target/release/qdrant /

FROM ${QDRANT_IMAGE} AS qdrant-official
FROM scratch AS web-ui
COPY --from=qdrant-official /qdrant/static /

FROM scratch AS qdrant-from-source
COPY --from=qdrant-built /qdrant /
COPY --from=qdrant-built /build/config /config
COPY --from=web-ui / /static

FROM scratch AS qdrant-from-official
COPY --from=qdrant-official /qdrant/qdrant /
COPY --from=qdrant-official /qdrant/config /config
COPY --from=web-ui / /static

FROM ${QDRANT_BINARY_IMAGE} AS qdrant-binary
FROM scratch AS qdrant-from-binary
# Not found? Give --build-context qdrant-binary=DIR with DIR/qdrant. What has brackets may be missing.
COPY --from=qdrant-binary --chmod=0755 /qdrant /
COPY --from=qdrant-binary /confi[g] /config
COPY --from=qdrant-binary /stati[c] /static

FROM qdrant-from-${QDRANT_FROM} AS qdrant
FROM entrypoint-from-${ENTRYPOINT_FROM} AS entrypoint

FROM ${RUNTIME_BASE} AS runtime
# A day of Debian's archive, like 20261120T000000Z; empty: today's packages.
ARG APT_SNAPSHOT=
# Without CA certificates Qdrant panics at its start; libunwind is for its stack traces.
RUN if [ -n "$APT_SNAPSHOT" ]; then \
        sed -i "s#http://deb.debian.org#http://snapshot.debian.org/archive#; s#^URIs: .*#&/$APT_SNAPSHOT#" \
            /etc/apt/sources.list.d/debian.sources \
        && echo 'Acquire::Check-Valid-Until "false";' >/etc/apt/apt.conf.d/99snapshot || exit 1; \
    fi; \
    apt-get update && apt-get install --yes --no-install-recommends ca-certificates libunwind8 tzdata \
    && rm -rf /var/lib/apt/lists/*
# The directories belong to the user before they become volumes: Fargate and the engine copy owner and mode of the
# image's directory onto an empty volume. All else is root's, so that nothing the service runs can rewrite itself.
RUN useradd --uid 1000 --user-group --home-dir /qdrant --no-create-home --shell /usr/sbin/nologin qdrant \
    && install --directory --owner 1000 --group 1000 --mode 0750 \
        /qdrant/storage /qdrant/storage.proof /qdrant/snapshots
COPY --from=qdrant / /qdrant/
COPY --from=entrypoint --chmod=0755 /entrypoint /qdrant/
COPY LICENSE /qdrant/

WORKDIR /qdrant
USER 1000:1000
# Qdrant's init file would go into the working directory, which is read-only here.
ENV PATH=/qdrant:$PATH TZ=Etc/UTC RUN_MODE=production QDRANT_INIT_FILE_PATH=/tmp/.qdrant-initialized
VOLUME ["/qdrant/storage", "/qdrant/storage.proof", "/qdrant/snapshots", "/tmp"]
# REST, gRPC, peers, control. Only the first two and the control port's health checks belong to clients.
EXPOSE 6333 6334 6335 6336
STOPSIGNAL SIGTERM
# Says that PID 1's loop is alive, and nothing about quorum or load: a busy node must not be replaced.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 CMD ["/qdrant/entrypoint", "health"]
ENTRYPOINT ["/qdrant/entrypoint"]

ARG VERSION=
ARG REVISION=
ARG CREATED=
ARG SOURCE=
LABEL org.opencontainers.image.title="qdrant-ecs" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.created="$CREATED" \
      org.opencontainers.image.source="$SOURCE"
