# Sidecar and guard. Build from the repository's root: docker build -f docker/sidecar.Dockerfile -t REGISTRY/sidecar:0.7.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo xtask licences > /copyright
# Static: the guard is copied into containers of any image, whatever libc they have. With --target, the flags spare the build scripts.
RUN target=$(rustc --print host-tuple) \
 && RUSTFLAGS="-C target-feature=+crt-static -C force-unwind-tables=no" cargo build --release --locked --target "$target" -p pbx-sidecar -p pbx-guard \
 && mv "target/$target/release" /release

# What loads the fence of floating addresses (network.mode Host), with the libraries it needs and their licences.
# Of the same Debian as Asterisk's image: the nft 1.0.6 of Debian 12 crashes on a machine where a newer nft has made a set.
FROM debian:forky-slim AS nft
RUN apt-get update --error-on=any && apt-get dist-upgrade --yes --no-install-recommends \
 && apt-get install --yes --no-install-recommends nftables
RUN set -e; mkdir /nft; cp --parents --recursive /usr/share/common-licenses /nft; \
    for file in /usr/sbin/nft $(ldd /usr/sbin/nft | grep -o '/[^ ]*'); do \
        package=$(dpkg-query --search "*$file" | grep -v '^diversion ' | head -n 1 | cut -d: -f1); \
        cp --parents --dereference "$file" "/usr/share/doc/$package/copyright" /nft; \
    done

FROM scratch
COPY --from=nft /nft /
COPY --from=build /copyright /usr/share/doc/pbx-ha/copyright
COPY --from=build /release/pbx-sidecar /release/pbx-guard /usr/bin/
USER 101:101
ENTRYPOINT ["/usr/bin/pbx-guard", "sidecar", "--", "/usr/bin/pbx-sidecar", "run"]
