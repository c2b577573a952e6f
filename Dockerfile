# A minimal image with the `redsync` command: a static program, CA certificates, and no shell.
# docs/install.md shows how to copy the program into your own image.
#
#   docker build --tag redsync:0.5.0 .
#
# To use a static program that is already built, put `redsync` and `ca-certificates.crt` into
# target/image/, and add `--build-arg PREBUILT=target/image`. That needs no base image.
ARG PREBUILT=""

# On Alpine, Rust links statically with musl.
FROM rust:1-alpine AS program
RUN apk add --no-cache ca-certificates musl-dev
WORKDIR /source
COPY . .
RUN rustup toolchain install --profile minimal "$(scripts/rust-version)" && rustup default "$(scripts/rust-version)"
# The commit that `redsync --version` shows. It is optional.
ARG GIT_COMMIT=""
RUN cargo build --locked --profile dist -p redsync-cli \
    && mkdir /out \
    && cp target/dist/redsync /etc/ssl/certs/ca-certificates.crt /out/ \
    && scripts/licences >/out/LICENSE

FROM scratch AS program-prebuilt
ARG PREBUILT
COPY LICENSE /out/
COPY ${PREBUILT}/ /out/

# Selects one of the two stages above. The other one is not built.
FROM program${PREBUILT:+-prebuilt} AS selected

FROM scratch
COPY --from=selected /out/redsync /usr/local/bin/redsync
COPY --from=selected /out/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=selected /out/LICENSE /usr/share/doc/redsync/copyright
# A number instead of a name, so that Kubernetes can verify `runAsNonRoot`.
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/redsync"]
CMD ["--help"]
