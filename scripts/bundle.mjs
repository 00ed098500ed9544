/**
 * Bundles the compiled files into `dist/bundle`, which is the code that users run. Node.js needs about a millisecond to
 * find, read and link a file, and the owner alone consists of 400 files. Dependencies are not bundled, and nothing is
 * minified.
 *
 *   node scripts/bundle.mjs [FOLDER]    FOLDER is a copy of the package, with package.json and dist
 */
import fs from 'node:fs'
import path from 'node:path'
import { build } from 'rolldown'

/**
 * These files are copied instead of bundled, because they need their own `require` or `__filename`. `here.cjs` must stay
 * last, because `setup.mjs` takes that file as the mark of a complete build.
 */
const copiedFiles = ['home/sqlite/backup/page-check.cjs', 'app/orm/require-unbundled.cjs', 'process/here.cjs']
const processes = ['process/owner-main', 'process/reader-main', 'process/performer-main']

process.chdir(process.argv[2] ?? '.')
const dist = path.resolve('dist')

const compiled = (name) => path.join(dist, `${name}.js`)
const folderOf = (id) =>
  id
    .slice(dist.length + 1)
    .split(path.sep)
    .find((name) => name !== 'components' && name !== 'tools')
const isPackage = (id) => !(id.startsWith('.') || path.isAbsolute(id))
/** Every entry point may load these modules. */
const isBasic = (id) => !isPackage(id) && (['std', 'connections'].includes(folderOf(id)) || id.endsWith('contract.js'))

await bundlePackage()
await bundleEdge()
fs.cpSync('dist/tools/cli/main.js', 'dist/cli/main.js')
for (const file of copiedFiles) fs.cpSync(`dist/${file}`, `dist/bundle/${file}`)

/**
 * Bundles the package's entry points, together with every program that loads an app. So an app shares its modules with
 * the process that loads it. An entry point has the same relative path in `src`, `dist` and `dist/bundle`.
 */
function bundlePackage() {
  const { exports } = JSON.parse(fs.readFileSync('package.json', 'utf8'))
  const files = Object.values(exports).flatMap((target) => [target.default, target.node])
  const entries = files.flatMap((file) => file?.slice('./dist/bundle/'.length, -'.js'.length) ?? [])
  const input = Object.fromEntries([...entries, ...processes].map((name) => [name, compiled(name)]))
  let chunks
  const name = (id, graph) => {
    chunks ??= assignChunks(entries, graph)
    return chunks.get(id)
  }
  return bundle({ ...input, program: compiled('tools/cli/program') }, 'dist/bundle', {
    codeSplitting: { groups: [{ name, debugName: 'assignChunks', includeDependenciesRecursively: false }] },
  })
}

/**
 * Returns the name of the chunk for each module that an entry point or a process imports statically. By itself, the
 * bundler would split these modules further for every `import()`, and a node would load hundreds of chunks.
 *
 * Modules share a chunk if the same entry points load them, and if they need the same packages. So an entry point loads
 * no other part of Headrace, and no import loads a package that it does not need, such as an optional peer.
 */
function assignChunks(entries, graph) {
  const imports = new Map()
  const loadedBy = (...roots) => {
    const loaded = new Set(roots)
    for (const id of loaded) {
      if (!imports.has(id)) imports.set(id, graph.getModuleInfo(id)?.importedIds.filter((each) => !each.startsWith('node:')) ?? [])
      for (const imported of imports.get(id)) loaded.add(imported)
    }
    return loaded
  }
  const importsSqlite = (id) => graph.getModuleInfo(id)?.importedIds.includes('node:sqlite')
  const modulesPerEntry = [...entries.map((name) => loadedBy(compiled(name))), loadedBy(...processes.map(compiled))]
  const inClient = loadedBy(compiled('client/index'))
  const inNode = loadedBy(...['entries/index', 'entries/sqlite', ...processes].map(compiled))
  const roots = [...entries, ...processes].map(compiled)
  const groups = new Map()
  for (const id of [...imports.keys()].filter((each) => !isPackage(each) && !roots.includes(each))) {
    const needed = [...loadedBy(id)]
    let key = `${modulesPerEntry.map((loaded) => loaded.has(id))} ${needed.filter(isPackage).sort()}`
    // Browsers load the client, so its chunks contain nothing else.
    if (inClient.has(id)) key = `client ${folderOf(id)}`
    // Each entry point uses another selection of the basic modules, which would make dozens of tiny chunks. SQLite stays out
    // of their common chunk, because the entry points of other engines must not load it.
    else if (inNode.has(id) && needed.every(isBasic) && !needed.some(importsSqlite)) key = 'basic'
    groups.set(key, [...(groups.get(key) ?? []), id])
  }
  // The folder of a chunk's middle module serves as a hint in stack traces. The index makes the name unique.
  return new Map([...groups.values()].flatMap((ids, index) => ids.map((id) => [id, `${folderOf(ids[ids.length >> 1])}-${index}`])))
}

/**
 * Bundles the edge process. The edge loads no app, so it can have a bundle of its own, without the code that it never
 * calls. The only subcommand in this bundle is `start`.
 */
function bundleEdge() {
  const input = { 'main': './dist/tools/cli/program.js', 'edge-main': './dist/tools/cli/start/edge-main.js' }
  return bundle(input, 'dist/bundle/tools/cli', {}, (id) => /^\.\/(?!start\/)\w+\/command\.js$/.test(id))
}

function bundle(input, dir, output, isLeftOut = (_id) => false) {
  return build({
    input,
    // With 'node', the bundler's own helper functions would import `node:module`, also in a browser.
    platform: 'neutral',
    // The bundler refuses 'strict' together with assigned chunks. A test checks that no entry point gains an export.
    preserveEntrySignatures: output.codeSplitting === undefined ? 'strict' : 'allow-extension',
    external: (id) => isPackage(id) || copiedFiles.some((file) => id.endsWith(`/${path.basename(file)}`)) || isLeftOut(id),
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
