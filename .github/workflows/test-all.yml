# Runs every test with every case. To repeat a failed shard, re-run its job: the seed stays the same.
name: test-all

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:
  workflow_call: # called by publish.yml

permissions:
  contents: read

jobs:
  shard:
    runs-on: ubuntu-latest
    container:
      # The same container as in ci.yml, which gives the reasons.
      image: node:20-bookworm
      options: --privileged --volume /dev:/dev
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      # The tests use micromamba to install newer versions of the engines.
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          init-shell: none
      # Each night tries a new seed, even if the commit is the same.
      - if: github.event_name == 'schedule'
        run: echo "HEADRACE_SEED=$((GITHUB_RUN_ID % 2147483647))" >> "$GITHUB_ENV"
      - run: .ci/run --all --shard ${{ matrix.shard }}/8
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: logs-${{ matrix.shard }}-attempt-${{ github.run_attempt }}
          path: .cache/test-all
          include-hidden-files: true
