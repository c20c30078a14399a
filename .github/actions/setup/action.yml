name: setup
description: Install Python, Node.js, micromamba and the tools that tests use, and restore the build cache.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version-file: .python-version
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: mamba-org/setup-micromamba@v3
    - run: sudo apt-get update -qq && sudo RUNLEVEL=1 apt-get install -y -qq haproxy tini
      shell: bash
    - uses: actions/cache@v5
      with:
        path: ~/.cache/shardis/extensions
        key: extensions-${{ runner.arch }}-${{ hashFiles('**/*.pyx', '**/*.pxd') }}
        restore-keys: extensions-${{ runner.arch }}-
