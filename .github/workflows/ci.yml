name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call: # called by publish.yml

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check-and-test:
    runs-on: ubuntu-latest
    container:
      # Debian, because .ci/run installs the engines from its packages.
      image: node:26-bookworm
      # Tests mount their own disks. Loop devices created after the container starts appear only in the /dev of the host.
      options: --privileged --volume /dev:/dev
    timeout-minutes: 40 # the budget is 30, on two cores
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run
