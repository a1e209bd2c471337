name: CI
on:
  push:
  pull_request:
  schedule:
    - cron: "0 2 * * 6"
permissions:
  contents: read
jobs:
  gate:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        part: [store, client, training]
    container:
      image: python:3.14-bookworm
      options: --init --shm-size=6g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the releases are tested from the history
          path: raftkv # in a folder that belongs to the container's user, as git requires
      - uses: mamba-org/setup-micromamba@v2 # with which the gate installs helm and torch's CPU builds
      - run: bash raftkv/.ci/run ${{ matrix.part }}
  long:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        targets: [unit test-slow interop, chaos-sim, test-training, test-oldest-torch, test-kubernetes test-ui applications, mutants]
    container:
      image: python:3.14-bookworm
      options: --init --shm-size=6g
    timeout-minutes: 360
    env:
      RAFTKV_CAMPAIGNS: full
      PYTEST_TIMEOUT: 1800
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          path: raftkv
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: make -C raftkv tools ${{ matrix.targets }}
