# Builds the server from source. See docs/docker.md.
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /source
COPY . .
# Lets jemalloc run on ARM64 kernels with pages of up to 64 KiB.
ENV AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16
RUN cargo build --locked --profile dist --bin tsubame \
    && strip --strip-debug -o /tsubame target/dist/tsubame \
    && scripts/notices >THIRD-PARTY-NOTICES

FROM docker.io/library/debian:bookworm-slim AS base
# The user has the name and the IDs that it has in the Redis image. redis-tools provides redis-cli.
RUN groupadd --system --gid 999 redis \
    && useradd --system --uid 999 --gid 999 --home-dir /data redis \
    && apt-get update \
    && apt-get install -y --no-install-recommends redis-tools \
    && rm -rf /var/lib/apt/lists/*

FROM base
# The CA certificates are for connections to object storage.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /tsubame /usr/bin/tsubame
COPY --from=build /source/LICENSE /source/THIRD-PARTY-NOTICES /usr/share/doc/tsubame/
COPY packaging/image /usr/share/tsubame
RUN sh /usr/share/tsubame/install.sh /
WORKDIR /data
VOLUME /data
EXPOSE 6379
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["/usr/bin/tsubame", "ping"]
# It starts as root to take over the data files, and runs the server as user 999.
ENTRYPOINT ["docker-entrypoint.sh"]
