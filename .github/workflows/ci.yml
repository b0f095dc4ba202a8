# Calls .ci/run on GitHub Actions. actionlint accepts this file, but the workflow has not run yet.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests of upgrades take released brokers from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
          cache: pip
          cache-dependency-path: constraints.txt
      - name: Install the system packages, which need root
        run: sudo apt-get -q update && sudo scripts/postgres.sh && sudo scripts/chromium.sh
      - run: .ci/run python${{ matrix.python }}
      - name: Run the long tests, of which CI has only samples, and search with new seeds
        if: matrix.python == '3.14' && (github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch')
        # The release check refuses to skip the tests that mount disks, which need root.
        run: sudo --preserve-env env "PATH=$PATH" make -k release-check sim SEEDS=1000
