name: long

# The repetitions that the build omits. Also start it before a release; the tag runs it again.
on:
  schedule:
    - cron: "43 3 * * *"
  workflow_dispatch:
  push:
    tags: ["*"]

permissions:
  contents: read

jobs:
  long:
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
      - run: bash .ci/long
