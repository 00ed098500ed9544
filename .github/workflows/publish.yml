# Publishes the version that a tag names. CONTRIBUTING.md, "Release", says what
# npm must know of this file before.
name: publish

on:
  push:
    tags: ['v[0-9]+.[0-9]+.[0-9]+']

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - name: The tag is the version of package.json
        run: test "$GITHUB_REF_NAME" = "v$(jq -r .version package.json)"

  test:
    needs: version
    uses: ./.github/workflows/ci.yml

  publish:
    needs: test
    runs-on: ubuntu-latest
    permissions:
      contents: read
      id-token: write # who publishes, for npm and for the provenance
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 24 # its npm can publish without a token
          registry-url: https://registry.npmjs.org
      - run: npm ci
      # npm refuses a provenance whose repository is not the one of package.json.
      - run: npm pkg set repository.type=git "repository.url=git+https://github.com/$GITHUB_REPOSITORY.git"
      # Projects of `headrace new` then depend on this version, and not on a packed copy.
      - run: npm pkg set --json published=true
      - run: npm publish --provenance
