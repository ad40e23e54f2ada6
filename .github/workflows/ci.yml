name: CI

on: [push, pull_request]

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: |
          python3 >>"$GITHUB_OUTPUT" -c '
          import json
          from tools.checks.parts import TIERS
          print("parts=" + json.dumps([part.name for part in TIERS["test"] + TIERS["test-slow"]]))'

  check:
    name: ${{ matrix.part }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # As root on Debian, .ci/run installs all that it needs.
    container:
      image: buildpack-deps:trixie
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run "$PART"
        env:
          PART: ${{ matrix.part }}
