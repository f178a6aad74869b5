name: upgrades

# Start it before a release. The release's tag runs it again.
on:
  workflow_dispatch:
  push:
    tags: ["*"]

permissions:
  contents: read

jobs:
  upgrades:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests read the released commits
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: bash .ci/upgrades
