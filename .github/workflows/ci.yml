name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests need Debian's tools, and root with namespaces, cgroups and loop devices. /tmp is a volume because
    # containerd cannot put its overlays on the overlay of this container.
    container:
      image: rust:bookworm
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /tmp
    env:
      XDG_CACHE_HOME: /var/cache/ci
      ADVISORIES: "1"
      # Only the nightly run tries new inputs, so that the verdict on a commit is repeatable.
      PROPTEST_RNG_SEED: ${{ github.event_name == 'schedule' && github.run_number || 1 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version-file: tools/bench/clients/go.mod
          cache: false
      - uses: actions/cache@v4
        with:
          path: |
            /var/cache/ci/pintle
            /usr/local/cargo/registry
          key: pintle-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', 'scripts/setup') }}
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the pinned Python
        run: |
          micromamba create -y -q -p /opt/python --override-channels -c conda-forge "python=$(cat .python-version)"
          ln -s /opt/python/bin/python3 /usr/local/bin/python3
      - name: Install the pinned Rust
        run: rustup toolchain install
      - name: Let git read the runner's checkout as root
        run: git config --global --add safe.directory '*'
      - run: .ci/run ${{ github.event_name == 'schedule' && 'test-all' || 'test' }}
