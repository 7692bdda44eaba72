# For each tag such as v0.6.0, builds and tests the files, pushes the image and the chart, and drafts a
# release for a person to publish.
name: release
on:
  push:
    tags: ["v*"]
  # A rehearsal: runs every job, but drafts no release, and pushes only to a registry on the runner.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tag:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.version.outputs.version }}
      is_latest: ${{ steps.version.outputs.is_latest }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - id: version
        run: |
          version=$(sed -n '/^\[workspace.package]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
          latest=$({ git tag --list 'v*'; echo "v$version"; } | sed '/-/d' | sort --version-sort | tail -n 1)
          echo "version=$version" >>"$GITHUB_OUTPUT"
          [[ $latest != "v$version" ]] || echo is_latest=true >>"$GITHUB_OUTPUT"
      - run: packaging/release --check-tag "$TAG"
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || format('v{0}', steps.version.outputs.version) }}

  test:
    needs: tag
    uses: ./.github/workflows/test.yml

  build:
    needs: tag
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends musl-tools
      - run: |
          rustup toolchain install 1.100.1 --profile minimal --component llvm-tools --target "$(uname -m)-unknown-linux-musl"
          rustup default 1.100.1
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

  test-files:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        # The other parts need programs that the tests install only for x86-64.
        include:
          - { machine: ubuntu-24.04, part: e2e }
          - { machine: ubuntu-24.04, part: clients }
          - { machine: ubuntu-24.04, part: chaos }
          - { machine: ubuntu-24.04, part: systemd }
          - { machine: ubuntu-24.04-arm, part: e2e }
          - { machine: ubuntu-24.04-arm, part: page-sizes }
    uses: ./.github/workflows/part.yml
    with:
      part: ${{ matrix.part }}
      release: ${{ matrix.machine }}

  page:
    needs: [tag, test, test-files]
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
      - if: github.event_name == 'push'
        run: gh release create "$GITHUB_REF_NAME" --draft --title "$GITHUB_REF_NAME" --notes-file offered/contents.md offered/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}

  registry:
    needs: [tag, test, test-files]
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    services:
      rehearsal:
        image: registry:2
        ports: ["5000:5000"]
    env:
      REGISTRY: ${{ github.event_name == 'push' && 'ghcr.io' || 'localhost:5000' }}
      VERSION: ${{ needs.tag.outputs.version }}
      IS_LATEST: ${{ needs.tag.outputs.is_latest }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: ubuntu-24.04-arm
          path: arm64
      - uses: actions/download-artifact@v8
        with:
          name: ubuntu-24.04
          path: amd64
      - name: Log in, also in a rehearsal
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Push the tested images under one tag
        run: |
          image=$REGISTRY/${GITHUB_REPOSITORY,,}
          for architecture in amd64 arm64; do
              docker load --input "$architecture/tidings-$VERSION-image-$architecture.tar"
              docker tag "tidings:$VERSION" "$image:$VERSION-$architecture"
              docker push "$image:$VERSION-$architecture"
          done
          docker buildx imagetools create --tag "$image:$VERSION" ${IS_LATEST:+--tag "$image:latest"} \
              "$image:$VERSION-amd64" "$image:$VERSION-arm64"
          docker run --rm "$image:$VERSION" --version
      - name: Push the chart
        run: |
          cp "amd64/tidings-$VERSION-chart.tar.gz" chart.tgz
          [[ $REGISTRY == ghcr.io ]] || options=(--plain-http)
          helm push "${options[@]}" chart.tgz "oci://$REGISTRY/${GITHUB_REPOSITORY_OWNER,,}/charts"
