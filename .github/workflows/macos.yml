# Tests on macOS. A release has no files for macOS, and does not wait for this workflow.
name: macos
on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

jobs:
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100.1 --profile minimal && rustup default 1.100.1
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --workspace --no-fail-fast
      - name: The demo serves its page
        if: ${{ !cancelled() }}
        run: |
          target/debug/tidings demo &
          curl --fail --silent --show-error --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:8080/
          kill $!
          wait $!
