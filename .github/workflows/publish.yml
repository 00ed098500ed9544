# Publishes the tagged version. scripts/README.md, "Release", explains how to
# configure npm to trust this workflow first.
name: publish

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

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

  # This job runs code from development dependencies, so it has no permission to publish.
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
          node-version: 26
          package-manager-cache: false # other workflows can write to a cache
      - run: npm ci --ignore-scripts
      # npm rejects a provenance statement whose repository differs from the repository in package.json.
      - run: npm pkg set repository.type=git "repository.url=git+https://github.com/$GITHUB_REPOSITORY.git"
      # With this flag, projects created by `headrace new` depend on this version instead of a local tarball.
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

  # This job runs no code from the repository or its dependencies.
  publish:
    needs: [test, test-all, pack]
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      id-token: write # identifies the publisher to npm and in the provenance statement
    steps:
      - uses: actions/setup-node@249970729cb0ef3589644e2896645e5dc5ba9c38 # v6.5.0
        with:
          node-version: 26
          registry-url: https://registry.npmjs.org
          package-manager-cache: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          # Download by id, because a test job could upload a different file under the same name.
          artifact-ids: ${{ needs.pack.outputs.artifact }}
          # Use a separate folder, so that npm reads no .npmrc from the artifact.
          path: packed
      # --registry overrides any registry that the packed package.json specifies.
      - run: npm publish "./packed/headrace-${GITHUB_REF_NAME#v}.tgz" --provenance --ignore-scripts --registry https://registry.npmjs.org
