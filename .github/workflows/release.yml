# Builds and tests the packages of a tag, and keeps them as artifacts of the run. It publishes to no index.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  version:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v4
      - name: The tag is the version of the source
        run: test "$GITHUB_REF_NAME" = "v$(python3 -c 'import raftkv; print(raftkv.__version__)')"
  server:
    needs: version
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    container:
      image: python:${{ matrix.python }}-bookworm
      options: --init --shm-size=6g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # upgrades are tested from the history
          path: raftkv # in a folder that belongs to the container's user, as git requires
      - run: make -C raftkv test-wheel CLIENTS_PYTHON=/usr/bin/python3 # Debian's 3.11, for the clients of etcd
      - uses: actions/upload-artifact@v4
        with:
          name: raftkv-python${{ matrix.python }}
          path: raftkv/dist/*manylinux*.whl
          if-no-files-found: error
  client:
    needs: version
    runs-on: ubuntu-latest
    container:
      image: python:3.11-bookworm
      options: --init
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          path: raftkv
      - run: make -C raftkv test-client-wheel
      - uses: actions/upload-artifact@v4
        with:
          name: raftkv-client
          path: raftkv/dist/raftkv_client-*.whl
          if-no-files-found: error
