# The operator. Build from the repository's root: docker build -f docker/operator.Dockerfile -t REGISTRY/operator:0.7.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo xtask licences > /copyright
# With --target, the flags spare the build scripts.
RUN target=$(rustc --print host-tuple) \
 && RUSTFLAGS="-C target-feature=+crt-static -C force-unwind-tables=no" cargo build --release --locked --target "$target" -p pbx-operator \
 && mv "target/$target/release" /release

FROM scratch
COPY --from=build /copyright /usr/share/doc/pbx-ha/copyright
COPY --from=build /release/pbx-operator /usr/bin/pbx-operator
USER 65532:65532
ENTRYPOINT ["/usr/bin/pbx-operator"]
