# The stages are defined in .ci/run and .ci/long, which CONTRIBUTING.md describes.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  plan:
    runs-on: ubuntu-latest
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - id: list
        name: List the gate and the long stages, of which a change runs only those that guard it
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha }}
        run: |
          commands=(.ci/run)
          if [[ $GITHUB_EVENT_NAME == schedule || $GITHUB_EVENT_NAME == workflow_dispatch ]]; then
            source .ci/long
            stages=${LONG_STAGES[*]}
          else
            stages=$(.ci/run --guards)
          fi
          for stage in $stages; do
            # That stage needs cgroup v1, which these runners lack.
            [[ $stage == containers ]] || commands+=(".ci/long $stage")
          done
          echo "commands=$(jq --null-input --compact-output '$ARGS.positional' --args "${commands[@]}")" >>"$GITHUB_OUTPUT"

  test:
    name: ${{ matrix.command }}
    needs: plan
    runs-on: ubuntu-latest
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
    # The stages install the packages of Debian 12, and create network namespaces.
    container:
      image: python:3.15-bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory '*'
      - if: matrix.command != '.ci/run'
        uses: mamba-org/setup-micromamba@v2
      - run: ${{ matrix.command }}
      - if: matrix.command == '.ci/long coverage'
        uses: actions/upload-artifact@v4
        with:
          name: coverage
          path: htmlcov
