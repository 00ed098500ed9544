/**
 * Tests that importing one entry point of the package loads no unrelated part of Headrace, and no client library except
 * the client for that entry point's engine.
 */
import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import path from 'node:path'
import { fileURLToPath, pathToFileURL } from 'node:url'
import { expect, test } from 'vitest'
import { packageJson, root } from '../structure/tree.ts'
import { modulesIn } from './bundled-modules.ts'

const bundle = pathToFileURL(path.join(root, 'dist/bundle/')).href
const parts = ['lock', 'cache', 'queue', 'transaction', 'databases'] as const

/**
 * The parts of Headrace and the third-party packages that each entry point may load. Every entry point may also load
 * contracts, `std` and `connections`.
 */
const mayLoad: Readonly<Record<string, { readonly parts: readonly (typeof parts)[number][]; readonly packages: readonly string[] }>> = {
  lock: { parts: ['lock'], packages: [] },
  cache: { parts: ['cache'], packages: [] },
  queue: { parts: ['queue'], packages: [] },
  transaction: { parts: ['transaction'], packages: [] },
  memory: { parts: ['lock', 'databases', 'transaction'], packages: [] },
  sqlite: { parts: ['lock', 'queue', 'databases', 'transaction'], packages: ['node:sqlite'] },
  postgres: { parts: ['lock', 'queue', 'databases'], packages: ['pg'] },
  etcd: { parts: ['lock', 'transaction'], packages: [] },
  mysql: { parts: ['lock', 'databases'], packages: [] },
  redis: { parts: ['lock', 'cache'], packages: ['ioredis'] },
  rabbitmq: { parts: ['queue'], packages: ['amqplib'] },
  // The Kafka entry point loads its client library only at the first call.
  kafka: { parts: [], packages: [] },
  rocketmq: { parts: [], packages: ['rocketmq-client-nodejs'] },
  memcached: { parts: ['cache'], packages: ['memcache-client'] },
  // The ORM entry points load the driver of an engine only at the first statement.
  drizzle: { parts: [], packages: ['drizzle-orm'] },
  kysely: { parts: [], packages: ['kysely'] },
  prisma: { parts: [], packages: [] },
  opentelemetry: { parts: [], packages: ['@opentelemetry/api'] },
  // The testing entry point runs a whole app, so it may load every part. An app needs croner, because `nextCronTime` is synchronous.
  testing: { parts, packages: ['croner', 'node:sqlite'] },
  client: { parts: [], packages: ['undici'] },
  server: { parts: [], packages: ['fastify', 'fastify-plugin', 'prom-client'] },
}

function loadedBy(name: string, ...flags: string[]): string[] {
  const program = fileURLToPath(new URL('loaded.mjs', import.meta.url))
  const { stdout, stderr } = spawnSync(process.execPath, [...flags, program, name], { cwd: root, encoding: 'utf8', timeout: 60_000 })
  const lines = stdout.trimEnd().split('\n')
  if (lines.pop() !== 'loaded') throw new Error(`${name} could not be loaded:\n${stderr}`)
  return lines
}

test('the table of allowed imports has a row for every entry point except the main one', () => {
  const { exports } = JSON.parse(readFileSync(path.join(root, 'package.json'), 'utf8')) as { readonly exports: object }
  const entries = Object.keys(exports).filter((entry) => entry !== '.' && entry !== './package.json')
  expect(entries.map((entry) => entry.slice(2)).toSorted()).toEqual(Object.keys(mayLoad).toSorted())
})

test.each(Object.entries(mayLoad))('headrace/%s loads only its allowed parts and packages', (entry, may) => {
  const loaded = loadedBy(`headrace/${entry}`)
  const modules = loaded.filter((url) => url.startsWith(bundle)).flatMap((url) => modulesIn(new URL(url)))
  expect(modules).not.toEqual([])
  const otherFolders = parts.filter((part) => !may.parts.includes(part)).flatMap((part) => [`${part}/`, `components/${part}/`])
  expect(modules.filter((file) => otherFolders.some((folder) => file.startsWith(folder)) && !file.endsWith('contract.js'))).toEqual([])
  const packages = new Set(loaded.flatMap((url) => /.*\/node_modules\/((?:@[^/]+\/)?[^/]+)\//.exec(url)?.[1] ?? []))
  if (loaded.includes('node:sqlite')) packages.add('node:sqlite')
  expect([...packages].filter((name) => !may.packages.includes(name))).toEqual([])
})

test('each bundled entry point exports the same names as its compiled file', () => {
  const files = Object.values(packageJson.exports).flatMap((target) => (typeof target === 'string' ? [] : [target.node ?? target.default]))
  const program = `
    import { deepStrictEqual } from 'node:assert'
    const namesOf = async (file) => Object.keys(await import(file))
    for (const file of ${JSON.stringify(files)}) deepStrictEqual(await namesOf(file), await namesOf(file.replace('bundle/', '')))`
  const result = spawnSync(process.execPath, ['--input-type=module', '--eval', program], { cwd: root, encoding: 'utf8', timeout: 120_000 })
  expect(result.status, result.stderr).toBe(0)
})

test('headrace/client uses undici in Node.js', () => {
  expect(loadedBy('headrace/client')).toContainEqual(expect.stringContaining('/node_modules/undici/'))
})

test.each(['module', 'bun', 'deno'])('under the condition %s, headrace/client loads nothing from Node.js, as in a browser', (condition) => {
  const loaded = loadedBy('headrace/client', `--conditions=${condition}`)
  expect(loaded.filter((url) => !url.startsWith(bundle))).toEqual([])
  const modules = loaded.flatMap((url) => modulesIn(new URL(url)))
  expect(modules.filter((file) => !file.startsWith('client/')).sort()).toEqual([
    'std/async/backoff.js',
    'std/async/heartbeat-age.js',
    'std/async/io-timeout.js',
    'std/async/wakeup.js',
    'std/errors/thrown-values.js',
    'std/net/query-parameter-text.js',
    'std/options/option-names.js',
    'std/text/nearest-word.js',
  ])
})
