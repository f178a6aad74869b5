name: search

# The build repeats fixed seeds, so that it fails only for a change. This workflow tries new ones.
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - name: simulate 5,000 new seeds
        run: |
          first=$((1000000 + 5000 * GITHUB_RUN_NUMBER))
          python3 -m chaos simulate --seeds "$first..$((first + 4999))" --reach-all
      - name: simulate the client with 2,000 new seeds
        run: |
          first=$((1000000 + 2000 * GITHUB_RUN_NUMBER))
          python3 -m chaos simulate --seeds "$first..$((first + 1999))" --profile client
      - name: simulate an outage with 100 new seeds
        run: |
          first=$((1000000 + 100 * GITHUB_RUN_NUMBER))
          python3 -m chaos simulate --seeds "$first..$((first + 99))" --profile outage
