name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - name: Compare the tag with the versions of the server and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -Fx "SHARDIS_VERSION: Final = \"$version\"" protocol/version.py
          grep -Fx "version: $version" deploy/helm/shardis/Chart.yaml
          grep -Fx "appVersion: \"$version\"" deploy/helm/shardis/Chart.yaml

  checks:
    needs: version
    uses: ./.github/workflows/checks.yml

  limits:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - run: make test TESTS="$FILES" ARGS=--fail-on-skip
        env:
          FILES: >-
            tests/integration/test_resize_limits.py
            tests/integration/test_fair_shares.py
            tests/integration/test_search_memory.py
            tests/integration/test_released_interfaces.py

  upgrade:
    needs: version
    uses: ./.github/workflows/upgrade.yml

  across-architectures:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: debian:12
    steps:
      - run: >-
          apt-get update -qq && apt-get install -y -qq --no-install-recommends ca-certificates git make
          gcc libc6-dev gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v3
      - run: micromamba create --yes --prefix /opt/python --override-channels --channel conda-forge python=3.14
      - run: git config --global --add safe.directory "$PWD" && make test-arm PYTHON=/opt/python/bin/python ARGS=--fail-on-skip

  wheels:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        python: [cp314]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
      - run: pipx run cibuildwheel==4.4.0 --archs native --output-dir dist
        env:
          CIBW_BUILD: ${{ matrix.python }}-manylinux*
      - uses: actions/upload-artifact@v6
        with:
          name: wheel-${{ matrix.python }}-${{ matrix.runner }}
          path: dist/*.whl

  sdist-and-chart:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
      - uses: ./.github/actions/setup
      - run: make release chart IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
      - uses: actions/upload-artifact@v6
        with:
          name: sdist-and-chart
          path: |
            dist/*.tar.gz
            dist/*.tgz

  image:
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, arch: amd64}
          - {runner: ubuntu-24.04-arm, arch: arm64}
    runs-on: ${{ matrix.runner }}
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
      - run: make image IMAGE="shardis:${GITHUB_REF_NAME#v}"
      - run: .ci/try-image "shardis:${GITHUB_REF_NAME#v}"
      - run: .ci/try-image "shardis:${GITHUB_REF_NAME#v}-drop-in"
      - run: docker save shardis | gzip >"shardis-image-${GITHUB_REF_NAME#v}-$ARCH.tar.gz"
        shell: bash # with pipefail
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.arch }}
          path: shardis-image-*.tar.gz

  push-image:
    needs: [checks, limits, upgrade, across-architectures, wheels, sdist-and-chart, image]
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: image-*
          merge-multiple: true
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Push the images that were tried, each under one tag for both architectures
        run: |
          version=${GITHUB_REF_NAME#v}
          repository=ghcr.io/${GITHUB_REPOSITORY,,}
          for arch in amd64 arm64; do
            docker load --input "shardis-image-$version-$arch.tar.gz"
            for tag in "$version" "$version-drop-in"; do
              docker tag "shardis:$tag" "$repository:$tag-$arch"
              docker push "$repository:$tag-$arch"
            done
          done
          for image in "$repository:$version" "$repository:$version-drop-in"; do
            docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          done

  publish:
    needs: [checks, limits, upgrade, across-architectures, wheels, sdist-and-chart, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: dist
          merge-multiple: true
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft dist/*
        env:
          GH_TOKEN: ${{ github.token }}
