# A tag vVERSION makes a draft release. Images and chart are pushed if the repository has the variable REGISTRY: contributing/releasing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The compiler of the tests. This overrides the `stable` of rust-toolchain.toml.
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  plugin:
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 45
    strategy:
      matrix:
        include:
          - {machine: macos-15, target: aarch64-apple-darwin}
          - {machine: macos-15, target: x86_64-apple-darwin}
          - {machine: windows-2025, target: x86_64-pc-windows-msvc}
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - run: rustup target add ${{ matrix.target }}
      - run: cargo build --release --locked --package pbx-ctl --target ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        with:
          name: plugin-${{ matrix.target }}
          # The archive's paths begin at the first wildcard.
          path: |
            target/*/release/pbxctl
            target/*/release/pbxctl.exe

  build:
    needs: plugin
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # debootstrap needs to mount.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      # The build calls git. In a container the workspace has another owner, and checkout's exemption ends with its step.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag names the version
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -Fx "version: ${GITHUB_REF_NAME#v}" charts/pbx-ha/Chart.yaml
      # The programs contain the container's glibc.
      - name: Update the container, and install the toolchains
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          rustup target add aarch64-unknown-linux-gnu
          apt-get update
          apt-get upgrade --yes
          apt-get install --yes --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - uses: actions/download-artifact@v5
        with: {pattern: plugin-*, merge-multiple: true, path: target/plugins}
      - name: Build
        run: |
          name=pbx-ha-${GITHUB_REF_NAME#v}
          cargo xtask dist --architecture amd64 --architecture arm64 --out "target/$name" --plugins target/plugins \
            --download-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
          tar -czf "$name.tar.gz" -C target "$name"
      - uses: actions/upload-artifact@v4
        with: {name: release, path: pbx-ha-*.tar.gz}

  # Apart from the build, so that no dependency's build script runs with these rights.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      id-token: write
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with: {name: release, path: assets}
      - uses: sigstore/cosign-installer@v4.0.0
      - uses: azure/setup-helm@v4
      - run: mkdir release && tar -xzf assets/pbx-ha-*.tar.gz -C release --strip-components 1
      - name: Push and sign the images and the chart
        if: vars.REGISTRY != ''
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          docker login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_PASSWORD"
          release/push "$REGISTRY"
          version=${GITHUB_REF_NAME#v}
          asterisk=$(yq .image.asterisk.tag release/charts/pbx-ha/values.yaml)
          for image in "operator:$version" "sidecar:$version" "asterisk:$asterisk" "pbx-ha:$version"; do
            digest=$(skopeo inspect --raw "docker://$REGISTRY/$image" | sha256sum | cut -c1-64)
            cosign sign --yes "$REGISTRY/${image%:*}@sha256:$digest"
          done
      - name: Sign the files, and draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        working-directory: assets
        run: |
          cp ../release/{*.deb,*.tar.gz,*.tgz,*.cdx.json,krew/pbx.yaml} .
          sha256sum -- * > ../SHA256SUMS && mv ../SHA256SUMS .
          cosign sign-blob --yes SHA256SUMS --bundle SHA256SUMS.sigstore.json
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --draft \
            --notes "What is new: $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md" ./*
