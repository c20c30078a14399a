name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      # The tests with network namespaces need root.
      - run: sudo --preserve-env env "PATH=$PATH" .ci/full

  upgrade:
    uses: ./.github/workflows/upgrade.yml
