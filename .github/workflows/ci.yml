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
      image: python:3.11-bookworm
      options: --init --shm-size=6g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the releases are tested from the history
          path: raftkv # in a folder that belongs to the container's user, as git requires
      - uses: mamba-org/setup-micromamba@v2 # with which the gate installs helm and the newest Python
      - run: bash raftkv/.ci/run ${{ matrix.part }}
  pythons:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.13", "3.14"]
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --init --shm-size=6g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          path: raftkv
      - run: make -C raftkv test test-slow test-installed CLIENTS_PYTHON=/usr/bin/python3 # Debian's 3.11, for the clients of etcd
  long:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        targets: [unit test-slow interop, chaos-sim, test-training, test-oldest-torch, test-newest-torch, test-kubernetes test-ui applications, mutants]
    container:
      image: python:3.11-bookworm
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
      - run: make -C raftkv tools ${{ matrix.targets }}
