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
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - name: The tag is the version of package.json
        run: test "$GITHUB_REF_NAME" = "v$(jq -r .version package.json)"

  test:
    needs: version
    uses: ./.github/workflows/ci.yml

  test-all:
    needs: version
    uses: ./.github/workflows/test-all.yml

  # Code of development packages runs here, so this job has no right to publish.
  pack:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 24
          package-manager-cache: false # other workflows can write to a cache
      - run: npm ci --ignore-scripts
      # npm refuses a provenance whose repository is not the one of package.json.
      - run: npm pkg set repository.type=git "repository.url=git+https://github.com/$GITHUB_REPOSITORY.git"
      # Projects of `headrace new` then depend on this version, and not on a packed copy.
      - run: npm pkg set --json published=true
      - run: npm pack
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        id: upload
        with:
          name: package
          path: headrace-*.tgz
          if-no-files-found: error
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}

  # No code of the repository or of a package runs here.
  publish:
    needs: [test, test-all, pack]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      id-token: write # who publishes, for npm and for the provenance
    steps:
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 24 # its npm can publish without a token
          registry-url: https://registry.npmjs.org
          package-manager-cache: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          # Not by its name, under which the job of the tests could put another file.
          artifact-ids: ${{ needs.pack.outputs.artifact }}
          # In a folder of its own, where npm reads no .npmrc.
          path: packed
      # The flag outranks a registry that the packed package.json may name.
      - run: npm publish "./packed/headrace-${GITHUB_REF_NAME#v}.tgz" --provenance --ignore-scripts --registry https://registry.npmjs.org
