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
        env:
          SHARDIS_WITHOUT_GUESTS: "1"

  # The rest of .ci/full. The guests are made of Debian's packages, which Ubuntu's apt does not have.
  guests:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      options: --privileged # for mount namespaces
    steps:
      - run: apt-get update -qq && apt-get install -y -qq ca-certificates git
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$PWD" && .ci/guests

  upgrade:
    uses: ./.github/workflows/upgrade.yml
