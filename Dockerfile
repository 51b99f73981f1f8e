# The agent's image: a static binary and the CA certificates. It is compiled for the architecture of the machine that builds it.
# docs/how-to/get.md has the commands.
FROM docker.io/library/rust:1.100.1-bookworm AS build
WORKDIR /source
# Further flags for cargo, such as "--no-default-features --features dns".
ARG CARGO_FLAGS=
ARG BUILD="cargo build --release --locked --config deploy/build/static.toml --target host-tuple $CARGO_FLAGS"

# Compile the dependencies behind empty crates. Docker reuses this layer until one of these files changes.
COPY Cargo.toml Cargo.lock ./
COPY src/backup/Cargo.toml src/backup/
COPY src/core/Cargo.toml src/core/
COPY src/node/Cargo.toml src/node/
COPY src/os/Cargo.toml src/os/
COPY src/rules/Cargo.toml src/rules/
COPY src/servers/Cargo.toml src/servers/
COPY providers/Cargo.toml providers/
COPY src/program/build src/program/build
COPY deploy/build deploy/build
RUN mkdir providers/src \
    && for crate in src/* providers/src; do touch "$crate/lib.rs"; done \
    && echo 'fn main() {}' >src/program/main.rs \
    && $BUILD

# Cargo compares modification times, and would take the sources for older than the empty crates.
COPY . .
RUN touch src/*/lib.rs src/program/main.rs providers/src/lib.rs \
    && $BUILD \
    && install -D target/*/release/chronik-agent /image/root/chronik-agent \
    && install -D -m 644 /etc/ssl/certs/ca-certificates.crt /image/root/etc/ssl/certs/ca-certificates.crt \
    && mkdir /image/empty

# deploy/image replaces this stage with a directory, to package a binary that is already compiled.
FROM scratch AS files
COPY --from=build /image/ /

FROM scratch
LABEL org.opencontainers.image.title="chronik-agent" \
      org.opencontainers.image.description="Finds the other members of a clustered server and tells the server who is there" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
COPY --from=files /root/ /
# An empty directory owned by the agent's user. A volume mounted here inherits that owner.
COPY --from=files --chown=65532:65532 /empty /var/lib/chronik-agent
# Directory for an API socket shared with other containers: `CHRONIK_AGENT_HTTP=unix:/run/chronik-agent/agent.sock`.
COPY --from=files --chown=65532:65532 /empty /run/chronik-agent
# A numeric id, because Kubernetes' runAsNonRoot needs one and the image has no /etc/passwd.
USER 65532:65532
ENV CHRONIK_AGENT_STATE_DIR=/var/lib/chronik-agent
VOLUME /var/lib/chronik-agent
EXPOSE 7946/tcp 7946/udp
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=5s --retries=3 CMD ["/chronik-agent", "health"]
ENTRYPOINT ["/chronik-agent"]
