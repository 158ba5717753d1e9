# Runs the gate and the four long stages, which CONTRIBUTING.md describes.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:  # new seeds and new releases of the libraries can fail without a change
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: ${{ matrix.command }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/run, .ci/long product, .ci/long random, .ci/long ecosystem, .ci/long release]
    # The scripts install the packages of Debian 12, and create network namespaces.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory '*'
      - if: matrix.command != '.ci/run'
        uses: mamba-org/setup-micromamba@v3
      - run: ${{ matrix.command }}
