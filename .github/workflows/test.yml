# Runs the short set of tests on each push. weekly.yml calls it for each part of the long run.
name: test
on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      part:
        description: A part of `tests/run --long`, or `coverage`
        type: string
        required: true

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests install Debian's packages, and create namespaces and mounts as root.
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --shm-size 4g --tmpfs /run:exec --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build earlier commits.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      - if: inputs.part == 'coverage'
        run: tests/coverage
      - if: inputs.part != 'coverage'
        run: tests/run ${PART:+--long "$PART"}
        env:
          PART: ${{ inputs.part }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ inputs.part || 'short' }}
          path: |
            target/*.log
            target/chaos/
          if-no-files-found: ignore
