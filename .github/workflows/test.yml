# Runs the parts of the gate in parallel.
name: test
on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        part: [workspace, lints, clients, faults]
    uses: ./.github/workflows/part.yml
    with:
      part: ${{ matrix.part }}
