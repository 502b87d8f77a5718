name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    # Each architecture on its own machines, because profile-guided optimisation runs the binary.
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    # The training and the tests need root with namespaces. /var/tmp is a volume because their overlays cannot lie on that of
    # this container.
    container:
      image: rust:bookworm
      options: --privileged --init --cgroupns=host --volume /var/tmp
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let git read the runner's checkout as root
        run: git config --global --add safe.directory '*'
      - name: Check that the tag names the version, and that it has notes
        shell: bash
        run: |
          . scripts/env.sh
          test "$GITHUB_REF_NAME" = "v$(release_version)"
          test -s "docs/releases/$(release_version).md"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the pinned Python
        run: |
          micromamba create -y -q -p /opt/python --override-channels -c conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3 /usr/local/bin/python3
      - name: Install the pinned Rust
        run: rustup toolchain install && rustup component add llvm-tools
      - run: make release
      - run: make release-files
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.arch }}
          path: dist/release
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: built
      - name: Verify and merge the files of both architectures
        run: |
          mkdir release
          for directory in built/*; do
            (cd "$directory" && sha256sum --check --strict SHA256SUMS && rm SHA256SUMS)
            cp "$directory"/* release/
          done
          (cd release && sha256sum -- * > ../SHA256SUMS && mv ../SHA256SUMS .)
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          # The notes link to other pages of the manual by relative paths, which lead nowhere on a release's page.
          base=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/releases
          sed -E "1d; s|\]\(([^):#][^):]*)\)|]($base/\1)|g" "docs/releases/${GITHUB_REF_NAME#v}.md" > notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "pintle ${GITHUB_REF_NAME#v}" --notes-file notes.md release/*
