name: upgrade

on:
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  live:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests build the last release from the history
      - uses: ./.github/actions/setup
      - run: make soak TESTS=tests/integration/test_upgrade_from_release.py ARGS=--fail-on-skip
