/**
 * Checks that the warning about a deprecated option is printed exactly once, regardless of how the app is started and
 * whether it has a logger.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, expect, test } from 'vitest'
import { type CliResult, headrace, startNode, temporaryFolder } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'

const folder = temporaryFolder()
afterAll(() => folder.drop())

function written(name: string, text: string): string {
  writeFileSync(join(folder.path, name), text)
  return join(folder.path, name)
}

// The app has a query, so that the reader process also loads the app.
const app = written(
  'app.ts',
  `import { accept, command, defineApp, query } from 'headrace'
  import { sqlite } from 'headrace/sqlite'
  const input = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
  const databases = { notes: sqlite('notes') }
  const pid = command('owner.pid', { input, key: () => 'a', databases, run: () => accept(process.pid) })
  const limits = query('app.limits', { input, key: () => 'a', load: () => [app.definition.options.memoryBytesMax, app.definition.options.queuePartitions] })
  export const app = defineApp({ name: 'old', commands: [pid], queries: [limits], queuedCommandsMax: 100, lanes: 2 })`,
)
const ofTheApp = [
  'queuedCommandsMax of the app is now named waitingCommandsMax.',
  'lanes of the app no longer has any effect: one loop applies all batches.',
]
const warningsOf = ({ stderr }: CliResult): string[] => [...stderr.matchAll(/DeprecationWarning: (.*)/g)].map(([, line = '']) => line)

test('each deprecation warning is printed once by headrace start, even with several edges and an owner restart', async () => {
  const flags = ['--edges', '2', '--window-bytes-max', '4096', '--bulk-retry-ms', '5']
  const node = await startNode(app, join(folder.path, 'start'), flags, { environment: { HEADRACE_PARTITIONS: '8' } })
  const ownerPid = async (id: string): Promise<number> => {
    const headers = { 'idempotency-key': id, 'content-type': 'application/json' }
    const response = await fetch(`${node.url}/commands/owner.pid`, { method: 'POST', headers, body: '{}' })
    return ((await response.json()) as { result: number }).result
  }
  try {
    const first = await ownerPid('1')
    process.kill(first, 'SIGKILL')
    expect([first, undefined]).not.toContain(await ownerPid('2'))
    expect(await (await fetch(`${node.url}/queries/app.limits`)).json()).toEqual([4096, 8])
  } finally {
    await node.stop()
  }
  expect(warningsOf(await node.ended)).toEqual([
    '--window-bytes-max of headrace start is now named --memory-bytes-max.',
    expect.stringMatching(/^--bulk-retry-ms of headrace start no longer has any effect/),
    ofTheApp[0],
    ofTheApp[1],
    expect.stringMatching(/^HEADRACE_PARTITIONS in the environment is deprecated: .* HEADRACE_QUEUE_PARTITIONS\.$/),
  ])
})

test.each([
  ['in a program that starts the app', 'await app.start(); await app.stop()'],
  [
    'in a Fastify server without a logger, which imports the file too',
    `const fastify = Fastify()
    await fastify.register(headrace, { app: './app.ts' })
    while ((await fastify.inject('/readyz')).statusCode !== 200) await new Promise((resolve) => setTimeout(resolve, 20))
    await fastify.close()`,
  ],
])('each deprecation warning is printed once %s', async (_, lines) => {
  const program = written(
    'program.ts',
    `import Fastify from '${join(root, 'node_modules/fastify/fastify.js')}'
    import { headrace } from 'headrace/server'
    import { app } from './app.ts'
    console.log(app.name)
    ${lines}`,
  )
  const ended = await headrace(['run', program], { cwd: folder.path, timeoutMs: 60_000 })
  expect(ended).toMatchObject({ code: 0 })
  expect(warningsOf(ended)).toEqual(ofTheApp)
})
