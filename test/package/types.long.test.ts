/**
 * Tests that the types of all entry points work in the strictest TypeScript projects, which enable `declaration` and
 * `exactOptionalPropertyTypes`.
 */
import { spawnSync } from 'node:child_process'
import { cpSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { publicTypes } from './public-types.ts'

/** Engine types. Only Headrace calls their members, so the members are not checked. */
const engines = [
  ...['LockEngine', 'LogEngine', 'QueueEngine', 'RabbitmqQueueEngine', 'InboxEngine', 'CacheStore', 'CacheBus', 'SagaLog', 'DecisionLog'],
  ...['DatabaseHandle', 'ParticipantHandle', 'Participant', 'RunDefinition', 'Deployment'],
  ...['MemoryStore', 'MemoryParticipant', 'MemoryLockStore', 'MemorySagaStore', 'MemorySagaLog'],
]
/** Types that are not checked: the members of public types that only Headrace reads. */
const internal = ['ColumnMapping', 'ConnectionBudget', 'Definition', 'Link', 'LocalState', 'Settings']
/** Types of objects that Headrace creates. Users only pass these objects back, and never construct them. */
const handles = [
  ...['App', 'Command', 'Query', 'Table', 'Accepted', 'Database', 'ServedApp', 'RunningServer', 'Branch'],
  ...['Queue', 'Locks', 'Cache', 'Namespace', 'Coordinator', 'GlobalTransaction', 'Orchestrator', 'HttpClient'],
]
/**
 * The methods of these types take columns, not options. They also reject `undefined` as a column value at run time, so
 * their types need not accept it.
 */
const tables = ['TableReader', 'TableWriter']

const found = publicTypes({ got: [...engines, ...internal, ...tables], passed: [...engines, ...internal, ...handles] })

test('every optional input member accepts undefined: add `| undefined`, and use `Optional` instead of `Partial`', () => {
  expect([...found.followed]).toEqual(expect.arrayContaining(['SubmitOptions', 'AcquireOptions', 'EmittedEvent', 'PostgresOptions']))
  // The only exception is `prefix`. It must match the `prefix` option of Fastify's `register`, which does not accept undefined.
  const ofFastify = 'dist/types/edge/plugin.d.cts HeadraceOptions: readonly prefix?: string;'
  expect([...found.exact.values()]).toEqual([ofFastify])
})

test("every type that users receive is exported, and a function's return type by the same entry point as the function", () => {
  const unnamed = [...found.unnamed].filter(([what]) => !internal.some((name) => what.startsWith(`an entry must export ${name} `)))
  expect(unnamed.map(([what, typePath]) => `${what} (${typePath.join(' > ')})`)).toEqual([])
})

const byHand = `
import 'drizzle-orm'
// @ts-ignore Kysely is only an ES module, which node16 does not let CommonJS import.
import 'kysely'
import { z } from 'zod'
const db = headrace_sqlite.sqlite('db')
export const buy = headrace.command('a.buy', { input: z.object({}), databases: { db }, key: () => 'k', run: () => headrace.accept(1) })
export const left = headrace.query('a.left', { input: z.object({}), databases: { db }, load: (_, { db }) => db.selectIn('t', 'id', []) })
export const app = headrace.defineApp({ name: 'a', commands: [buy], queries: [left] })
export const submit = () => app.submit(buy, {}, { signal: undefined })
export const client = headrace_client.createClient<typeof app>({ urls: '/' })
export const { a, query } = client
export const names = headrace_cache.createCache().namespace('a')
export const semaphore = headrace_lock.createLocks(headrace_memory.memoryLocks()).semaphore('a', 2)
`

test('a project that emits declarations can export the result of every function, as ESM and as CommonJS', () => {
  const project = mkdtempSync(path.join(tmpdir(), 'headrace-types-'))
  onTestFinished(() => rmSync(project, { recursive: true }))
  const installed = path.join(project, 'node_modules/headrace')
  cpSync(path.join(root, 'dist/types'), path.join(installed, 'dist/types'), { recursive: true })
  cpSync(path.join(root, 'package.json'), path.join(installed, 'package.json'))
  // Link the dependencies inside the installed package, so that the project cannot import them directly. pnpm uses the same layout.
  symlinkSync(path.join(root, 'node_modules'), path.join(installed, 'node_modules'))
  for (const own of ['zod', 'drizzle-orm', 'kysely'])
    symlinkSync(path.join(root, 'node_modules', own), path.join(project, 'node_modules', own))
  const lines = [...found.values].flatMap(([entry, values]) => {
    const as = entry.replaceAll('/', '_')
    return [`import * as ${as} from '${entry}'`, ...values.map((name) => `export const ${as}_${name} = returnedBy(${as}.${name})`)]
  })
  const returnedBy = 'declare function returnedBy<F>(f: F): F extends (...given: never[]) => infer R ? Awaited<R> : null'
  const files = ['a.mts', 'b.cts']
  for (const file of files) writeFileSync(path.join(project, file), [returnedBy, ...lines, byHand].join('\n'))
  const flags = '--module node16 --strict --exactOptionalPropertyTypes --skipLibCheck --declaration --emitDeclarationOnly'.split(' ')
  const compiler = path.join(root, 'node_modules/typescript-7/bin/tsc')
  const compiled = spawnSync(process.execPath, [compiler, ...flags, ...files], { cwd: project, encoding: 'utf8', timeout: 120_000 })
  expect(compiled).toMatchObject({ stdout: '', status: 0 })
})
