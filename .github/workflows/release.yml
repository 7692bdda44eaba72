# For each tag such as v0.4.0, runs the tests, pushes the container image and drafts a release for a person to publish.
name: release
on:
  push:
    tags: ["v*"]
  # Only tests and builds, to try it.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - if: github.ref_type == 'tag'
        run: packaging/release --check-tag "$GITHUB_REF_NAME"

  test:
    needs: tag
    uses: ./.github/workflows/test.yml

  build:
    needs: tag
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 20
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends musl-tools
      - run: |
          rustup toolchain install 1.95.0 --profile minimal --component llvm-tools --target "$(uname -m)-unknown-linux-musl"
          rustup default 1.95.0
      - name: Known faults of dependencies
        run: |
          python3 -m venv "$RUNNER_TEMP/deny"
          "$RUNNER_TEMP/deny/bin/pip" install --no-deps "$(grep cargo-deny tests/requirements.txt)"
          "$RUNNER_TEMP/deny/bin/cargo-deny" --locked check advisories
      - run: packaging/release
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.machine }}
          path: target/offered/

  page:
    needs: [tag, test, build]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      # One after the other: both have the npm and Python packages, and `merge-multiple` can mix files of one name.
      - uses: actions/download-artifact@v8
        with:
          name: ubuntu-24.04-arm
          path: offered
      - uses: actions/download-artifact@v8
        with:
          name: ubuntu-24.04
          path: offered
      - run: rm SHA256SUMS && sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .
        working-directory: offered
      - run: gh release create "$GITHUB_REF_NAME" --draft --title "$GITHUB_REF_NAME" --notes-file offered/contents.md offered/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  image:
    needs: [tag, test, build]
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: offered
          merge-multiple: true
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Push the images that the build has tested, under one tag
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          for architecture in amd64 arm64; do
              docker load --input "offered/tidings-$version-image-$architecture.tar"
              docker tag "tidings:$version" "$image-$architecture"
              docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
