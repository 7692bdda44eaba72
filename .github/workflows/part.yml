# Runs one part of `tests/run` on Linux, for test.yml, weekly.yml and release.yml.
name: part
on:
  workflow_call:
    inputs:
      part:
        description: A name from `tests/run --list`, or `coverage`
        type: string
        required: true
      long:
        description: Whether to pass `--long`
        type: boolean
        default: false
      release:
        description: The machine whose files from release.yml to test with `--release`. The part runs there too.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  test:
    runs-on: ${{ inputs.release || 'ubuntu-24.04' }}
    # The tests install Debian's packages, and create namespaces and mounts as root.
    container:
      image: rust:1.100.1-bookworm
      # Tests use /dev/shm only while 4 GiB of it are free.
      options: --privileged --init --shm-size 8g --tmpfs /run:exec --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: ${{ (inputs.long || inputs.release) && 120 || 60 }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade tests build earlier commits.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: rustup component add clippy rustfmt
      # The other workflows' parts are too many for the cache's quota.
      - if: ${{ !inputs.long && !inputs.release }}
        uses: Swatinem/rust-cache@v2
        with:
          key: ${{ inputs.part }}
      - if: ${{ !inputs.long && !inputs.release }}
        uses: actions/cache@v6
        with:
          path: |
            .tools
            tests/node_modules
          key: tools-${{ inputs.part }}-${{ hashFiles('tests/package-lock.json', 'tests/requirements.txt', 'tests/scripts/install-*') }}
      - if: inputs.release
        uses: actions/download-artifact@v8
        with:
          name: ${{ inputs.release }}
          path: target/offered
      - if: inputs.part == 'coverage'
        run: tests/scripts/coverage
      - if: inputs.part != 'coverage'
        run: tests/run ${{ inputs.long && '--long' || '' }} ${{ inputs.release && '--release target/offered' || '' }} "$PART"
        env:
          PART: ${{ inputs.part }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ inputs.part }}${{ inputs.release && format('-{0}', inputs.release) || '' }}
          path: |
            target/logs/
            target/coverage/logs/
          if-no-files-found: ignore
