# Calls the jobs of .ci/run, and `make nightly`. This workflow has not been run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    strategy:
      fail-fast: false
      matrix:
        job: [server, deployment, clients]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests run the programs of earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - run: sudo --preserve-env env "PATH=$PATH" .ci/run ${{ matrix.job }}

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      # A hosted job may take six hours, which is too short for the default number of simulations.
      - run: sudo --preserve-env env "PATH=$PATH" make nightly RUNS=100 SHARD_RUNS=10 MINUTES=20
