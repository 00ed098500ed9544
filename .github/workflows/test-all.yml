# Runs every test with every case, and with a new seed. A failed run prints the command that repeats it.
name: test-all

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call: # called by publish.yml

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-latest
    container:
      # The same container as in ci.yml, which gives the reasons.
      image: node:26-bookworm
      options: --privileged --volume /dev:/dev
    timeout-minutes: 180 # the budget is 120, on two cores
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      # The tests use micromamba to install newer versions of the engines.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      - run: .ci/run --all
