/** A node spends most of its startup time loading modules, so these tests count the loaded modules. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect, test } from 'vitest'
import { headrace, social, startNode } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { modulesIn } from './bundled-modules.ts'

const dist = pathToFileURL(join(root, 'dist/')).href

interface Loaded {
  /** The paths of the loaded Headrace files, relative to `dist`. */
  readonly files: readonly string[]
  readonly packages: readonly string[]
}

/** Returns the environment variables that make each process list its loaded modules in a file in the folder `lists`. */
const listingIn = (lists: string) => ({ NODE_OPTIONS: `--import ${new URL('list-modules.mjs', import.meta.url)}`, MODULE_LISTS: lists })

/** Returns the modules that were loaded by the process that ran the file `main`. */
function loadedWith(main: string, lists: string): Loaded {
  const urls = readdirSync(lists)
    .map((name) => readFileSync(join(lists, name), 'utf8').split('\n'))
    .find((each) => each.includes(dist + main))
  if (urls === undefined) throw new Error(`No process has loaded dist/${main}.`)
  return {
    files: urls.filter((url) => url.startsWith(dist)).map((url) => url.slice(dist.length)),
    packages: [...new Set(urls.flatMap((url) => /.*\/node_modules\/((?:@[^/]+\/)?[^/]+)\//.exec(url)?.[1] ?? []))],
  }
}

// Both languages are tested, because jiti resolves the imports of a TypeScript app, while Node.js resolves the imports of a JavaScript app.
test.each([
  ['TypeScript', social],
  ['JavaScript', fileURLToPath(new URL('../process/app.mjs', import.meta.url))],
])('each process of a node loads only what it needs, and a %s app shares the bundle', async (_language, app) => {
  const lists = temporaryFolder()
  const node = await startNode(app, temporaryFolder(), [], { environment: listingIn(lists) })
  expect((await node.stop()).code).toBe(0)

  const edge = loadedWith('bundle/tools/cli/main.js', lists)
  expect(edge.files.filter((file) => !file.startsWith('bundle/'))).toEqual(['cli/main.js'])
  expect(edge.files.length).toBeLessThan(30)
  expect(edge.packages).toContain('fastify')
  for (const name of ['ajv', 'jiti', 'undici']) expect(edge.packages).not.toContain(name)

  const owner = loadedWith('bundle/process/owner-main.js', lists)
  const reader = loadedWith('bundle/process/reader-main.js', lists)
  for (const { files, packages } of [owner, reader]) {
    expect(files.filter((file) => !file.startsWith('bundle/'))).toEqual([])
    expect(files.length).toBeLessThan(40)
    for (const name of ['fastify', 'pino', 'commander', 'undici', 'pg']) expect(packages).not.toContain(name)
  }
})

test('--help loads no package except the command-line parser', async () => {
  const lists = temporaryFolder()
  await headrace(['--help'], { environment: listingIn(lists) })
  expect(loadedWith('cli/main.js', lists).packages).toEqual(['commander'])
})

// Jest compiles each module when it is loaded. If the owner were loaded inside `app.start()`, that compilation would count
// against the timeout of a user's test.
test('importing the package loads the owner', () => {
  const lists = temporaryFolder()
  execFileSync(process.execPath, [join(root, 'dist/bundle/entries/index.js')], { env: { ...process.env, ...listingIn(lists) } })
  expect(loadedWith('bundle/entries/index.js', lists).files.flatMap((file) => modulesIn(new URL(file, dist)))).toContain('owner/owner.js')
})
