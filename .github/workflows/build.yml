name: build

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  quick:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      matrix:
        python: ["3.11", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the compatibility tests read the released commits
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python3 -m tests
      - run: python3 -m tests --fast -m "basic and not quick" -n 5 --dist worksteal
      - run: bash .ci/release

  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    container:
      image: python:3.11-bookworm # the tests install Debian's packages
      options: --init --privileged # they also make namespaces and mounts
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: python3 -m tests --fast tests/platforms/test_macos.py tests/simple tests/testing

  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      # `python3 -m tests` needs POSIX, and so do the tests that fork or start nodes.
      - run: |
          cat cluster/pins/*.txt > "$RUNNER_TEMP/pins.txt"
          python -m pip install --constraint "$RUNNER_TEMP/pins.txt" . hypothesis pytest pytest-timeout
      - run: >-
          python -m pytest -m "not slow" tests/platforms/test_windows.py tests/simple tests/testing
          tests/cli/test_keys.py tests/client/locks/test_locks.py tests/client/test_{faults,primitives,rings,waits}.py
