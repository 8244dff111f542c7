# Builds the server from source. See docs/docker.md.
FROM docker.io/library/rust:1-bookworm AS build
WORKDIR /source
COPY . .
# Lets jemalloc run on ARM64 kernels with pages of up to 64 KiB.
ENV AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16
RUN cargo build --locked --profile dist --bin tsubame \
    && strip --strip-debug -o /tsubame target/dist/tsubame \
    && scripts/notices >THIRD-PARTY-NOTICES

FROM docker.io/library/debian:bookworm-slim
# The CA certificates are for connections to object storage.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /tsubame /usr/bin/tsubame
COPY --from=build /source/LICENSE /source/THIRD-PARTY-NOTICES /usr/share/doc/tsubame/
RUN ln -s tsubame /usr/bin/redis-server \
    && ln -s tsubame /usr/bin/valkey-server \
    && useradd --uid 1000 --user-group --home-dir /data --no-create-home tsubame \
    && install -d -o tsubame -g tsubame /data
USER 1000:1000
WORKDIR /data
VOLUME /data
EXPOSE 6379
HEALTHCHECK --interval=10s --timeout=5s --start-period=5m CMD ["tsubame", "ping"]
# The server ignores a first argument of `redis-server` or `valkey-server`.
ENTRYPOINT ["/usr/bin/tsubame"]
