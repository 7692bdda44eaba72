# Runs each part of `tests/run --long` on a machine of its own.
name: weekly
on:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: echo "parts=$(tests/run --list | jq --raw-input --null-input --compact-output '[inputs] - ["short"]')" >>"$GITHUB_OUTPUT"

  long:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    uses: ./.github/workflows/part.yml
    with:
      long: true
      part: ${{ matrix.part }}

  coverage:
    uses: ./.github/workflows/part.yml
    with:
      long: true
      part: coverage
