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
        run: test "$GITHUB_REF_NAME" = "v$(sed -n 's/^__version__ = "\(.*\)"/\1/p' raftkv/__init__.py)"
  server:
    needs: version
    runs-on: ubuntu-latest
    container:
      image: python:3.14-bookworm
      options: --init --shm-size=6g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # upgrades are tested from the history
          path: raftkv # in a folder that belongs to the container's user, as git requires
      - run: make -C raftkv test-wheel
      - uses: actions/upload-artifact@v4
        with:
          name: raftkv
          path: raftkv/dist/*manylinux*.whl
          if-no-files-found: error
  client:
    needs: version
    runs-on: ubuntu-latest
    container:
      image: python:3.14-bookworm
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
