/**
 * Bundles the compiled files into `dist/bundle`, which the processes of a node run. Node.js needs about a millisecond
 * to find, read and link a file, and the owner alone consists of 400 files. Dependencies are not bundled.
 *
 *   node scripts/bundle.mjs [FOLDER]    FOLDER is a copy of the package, with package.json and dist
 */
import fs from 'node:fs'
import path from 'node:path'
import { build } from 'rolldown'

process.chdir(process.argv[2] ?? '.')
await bundleOwnerAndReader()
await bundleEdge()
// `here.cjs` exports its own location, which `process/package-info.ts` uses to find the entry points.
fs.copyFileSync('dist/process/here.cjs', 'dist/bundle/process/here.cjs')

/**
 * Bundles the owner and reader processes. The app also runs in these processes, and must share their modules. So the
 * bundle contains every entry point of the package, at the same relative path as in `dist`. The export condition
 * `headrace-bundle` in package.json selects these entry points.
 */
function bundleOwnerAndReader() {
  const { exports } = JSON.parse(fs.readFileSync('package.json', 'utf8'))
  const entries = Object.values(exports).flatMap((target) => target.default ?? [])
  const files = ['./dist/process/owner-main.js', './dist/process/reader-main.js', './dist/process/performer-main.js', ...entries]
  // Each chunk contains the listed files and their imports, except for modules that are already in an earlier chunk. Without this
  // list, there would be about 100 chunks. The client comes first, so that an app's worker thread can load the client without the
  // rest.
  const chunks = {
    client: ['client/index.js'],
    node: [
      'index.js',
      'entries/sqlite.js',
      'process/child-runtime.js',
      'process/launch-config.js',
      'process/reader.js',
      'observe/process-metrics.js',
    ],
  }
  const groups = Object.entries(chunks).map(([name, roots]) => ({
    name,
    test: (id) => roots.some((root) => id === path.resolve('dist', root)),
  }))
  const input = Object.fromEntries(files.map((file) => [file.slice('./dist/'.length, -'.js'.length), file]))
  return bundle(input, 'dist/bundle', { codeSplitting: { groups } })
}

/**
 * Bundles the edge process. The edge loads no app, so this bundle shares nothing with the bundle of the owner and the
 * reader. The only subcommand in this bundle is `start`.
 */
function bundleEdge() {
  const input = { 'main': './dist/cli/program.js', 'edge-main': './dist/cli/start/edge-main.js' }
  return bundle(input, 'dist/bundle/cli', {}, (id) => /^\.\/(?!start\/)\w+\/command\.js$/.test(id))
}

function bundle(input, dir, output, isLeftOut = (_id) => false) {
  return build({
    input,
    platform: 'node',
    preserveEntrySignatures: 'strict',
    external: (id) => id.endsWith('/here.cjs') || !(id.startsWith('.') || path.isAbsolute(id)) || isLeftOut(id),
    makeAbsoluteExternalsRelative: true,
    output: {
      dir,
      cleanDir: true,
      chunkFileNames: 'chunks/[name]-[hash].js',
      comments: false,
      keepNames: true,
      minifyInternalExports: false,
      ...output,
    },
  })
}
