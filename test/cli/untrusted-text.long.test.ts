/**
 * Checks that the real subcommands escape text that a caller controls. Such text must not be able to start a new output
 * line, or send control sequences to the terminal.
 */
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { afterAll, expect, test } from 'vitest'
import { z } from 'zod'
import { sqliteLocks, sqliteQueue, sqliteSagaLog } from '../../src/entries/sqlite.ts'
import { createLocks } from '../../src/components/lock/index.ts'
import { createQueue, Unprocessable } from '../../src/components/queue/index.ts'
import { createOrchestrator, defineSaga, StepRefused } from '../../src/components/transaction/index.ts'
import { type CliResult, headrace, onlyDocument, post, spawnHeadrace, startNode, temporaryFolder } from './headrace.ts'

const foreign = 'é\nforged\u001b[2J\u009b\u007f\u2028\u202e'
const escaped = String.raw`é\nforged\u001b[2J\u009b\u007f\u2028\u202e`
/** An id may contain only visible ASCII characters, but those are enough for a shell injection. */
const shellId = `-x';echo$IFS"forged";\\`

const folder = temporaryFolder()
afterAll(() => folder.drop())

function expectHarmless({ stdout, stderr }: CliResult, expectedText = escaped): void {
  const all = stdout + stderr
  expect(all.replaceAll('\n', '')).not.toMatch(/[\p{Cc}\u2028\u202e]/u)
  expect(all).not.toMatch(/^forged/m)
  expect(all).toContain(expectedText)
}

/** Returns the arguments into which a shell splits a printed command. */
const wordsOf = (command = ''): string[] =>
  execFileSync('sh', ['-c', `printf '%s\\n' ${command}`], { encoding: 'utf8' })
    .trimEnd()
    .split('\n')

const app = join(folder.path, 'app.ts')
writeFileSync(
  app,
  `import { accept, command, defineApp, reject } from 'headrace'
  import { sqlite } from 'headrace/sqlite'
  const any = { '~standard': { version: 1, vendor: 'test', validate: (value: unknown) => ({ value: value as any }) } } as const
  const say = command('say', {
    input: any, key: (input) => input.text, databases: { db: sqlite('db') }, retries: 0,
    async run({ input: { how, text } }) {
      if (how === 'throw') throw new Error(text)
      if (how === 'crash') setTimeout(() => { throw new Error(text) })
      return how === 'reject' ? reject('no', text) : accept()
    },
  })
  export default defineApp({ name: 'say', commands: [say] })`,
)

test('untrusted text is escaped in dead letters, outcomes and the JSON log, and JSON values are unchanged', async () => {
  const node = await startNode(app, join(folder.path, 'json'))
  try {
    await post(node.url, 'say', 'no', { how: 'reject', text: foreign })
    await post(node.url, 'say', 'dead', { how: 'throw', text: foreign })
    const run = (...words: string[]): Promise<CliResult> => headrace([...words, '--url', node.url])
    const listed = await run('dlq', 'ls', '--json')
    expectHarmless(listed)
    const deadLetter = onlyDocument(listed)
    expect(deadLetter).toMatchObject({ key: foreign, input: { text: foreign } })
    const [heading = '', row = ''] = listed.stderr.split('\n')
    expect(row.indexOf('handler-failed')).toBe(heading.indexOf('code'))
    expectHarmless(await run('dlq', 'show', String(deadLetter['position'])))
    expectHarmless(await run('outcomes', 'get', 'say', 'no'))
  } finally {
    await node.stop()
  }
  const ended = await node.ended
  expectHarmless(ended)
  const lines = ended.stdout.trimEnd().split('\n')
  expect(lines.map((line) => JSON.parse(line) as unknown)).toContainEqual(expect.objectContaining({ key: foreign }))
})

test('untrusted text is escaped in the human-readable log, and in the output of a crashing process', async () => {
  const node = spawnHeadrace(['start', app, '--port', '0', '--data', join(folder.path, 'people')])
  try {
    const url = /http:\S+/.exec(await node.line(/listening/))?.[0] ?? ''
    await post(url, 'say', 'dead', { how: 'throw', text: foreign })
    let output = ''
    node.child.stderr?.on('data', (text: string) => {
      output += text
    })
    await post(url, 'say', 'crash', { how: 'crash', text: `it ${foreign}` })
    await expect.poll(() => output, { timeout: 30_000 }).toContain('The owner exited with code 1')
  } finally {
    node.child.kill()
  }
  const ended = await node.ended
  expectHarmless(ended, `key=${escaped}`)
  expect(ended.stderr).toMatch(/Error: it é\n {2}\| forged.*\n {2}\| +at .*app\.ts/)
})

test("untrusted text is escaped in the log of a server that a user's program creates", async () => {
  const program = join(folder.path, 'program.ts')
  writeFileSync(
    program,
    `import { createServer } from 'headrace/server'
    import app from './app.ts'
    const text = ${JSON.stringify(foreign)}
    createServer(app).log.error({ text }, text)`,
  )
  const ended = await headrace(['run', program], { cwd: folder.path, timeoutMs: 30_000 })
  expectHarmless(ended)
  expect(onlyDocument(ended)).toMatchObject({ text: foreign, msg: foreign })
})

test('untrusted text is escaped in lock keys', async () => {
  const file = join(folder.path, 'locks.sqlite')
  const locks = createLocks(sqliteLocks({ file }))
  try {
    await locks.acquire(foreign)
    for (const words of [['ls'], ['break', foreign, '--yes']]) expectHarmless(await headrace(['lock', ...words, '--url', file]))
  } finally {
    await locks.close()
  }
})

test('untrusted text is escaped in queue messages', async () => {
  const file = join(folder.path, 'queue.sqlite')
  const queue = createQueue({ engine: sqliteQueue({ file }), onError: () => {} })
  const peek = (...more: string[]): Promise<CliResult> => headrace(['queue', 'peek', 'orders', '--json', '--url', file, ...more])
  try {
    await queue.declare('orders')
    await queue.producer.publish('orders', foreign, { key: foreign, headers: { note: foreign } })
    const waiting = await peek()
    expectHarmless(waiting)
    expect(onlyDocument(waiting)).toMatchObject({ key: foreign, headers: { note: foreign } })
    await queue.consumer.run('orders', () => Promise.reject(new Unprocessable(foreign)))
    await expect.poll(async () => (await peek('--dead')).stdout, { timeout: 30_000 }).not.toBe('')
    expectHarmless(await peek('--dead'))
  } finally {
    await queue.close()
  }
})

test('untrusted text is escaped in saga errors, and the saga id is one argument of the suggested command', async () => {
  const file = join(folder.path, 'sagas.sqlite')
  const saga = defineSaga('trip', {
    input: z.string(),
    steps: (steps) =>
      steps
        .step('flight', { do: () => {}, undo: () => Promise.reject(new Error(foreign)), undoLimits: { retriesMax: 0 } })
        .step('hotel', { do: () => Promise.reject(new StepRefused('full', foreign)), undo: () => {} }),
  })
  const orchestrator = createOrchestrator({ deployment: 'shop', log: sqliteSagaLog({ file }), runs: [saga] })
  try {
    await (await orchestrator.start(saga, shellId, foreign)).wait()
  } finally {
    await orchestrator.close()
  }
  const run = (...words: string[]): Promise<CliResult> => headrace(words, { environment: { HEADRACE_SAGA_URL: file } })
  expectHarmless(await run('saga', 'ls'))
  const showResult = await run('saga', 'show', '--', shellId)
  expectHarmless(showResult)
  const words = wordsOf(/headrace (saga redrive .*)/.exec(showResult.stdout)?.[1])
  expect(await run(...words)).toMatchObject({ code: 0, stdout: expect.stringContaining(`${shellId}  resumes`) })
})

test('untrusted text is escaped in responses from a node, including error responses', async () => {
  let listsNodes = true
  const server = createServer((request, response) => {
    const nodes = [{ name: foreign, state: 'up', version: foreign, url: foreign }]
    const isList = listsNodes && request.url === '/admin/nodes'
    response.writeHead(isList ? 200 : 500).end(JSON.stringify(isList ? { nodes } : { code: foreign, detail: foreign }))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  try {
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
    expectHarmless(await headrace(['nodes', '--url', url]))
    expectHarmless(await headrace(['dlq', 'ls', '--url', url]), `runs Headrace é\n  | ${escaped.slice(3)}`)
    listsNodes = false
    expectHarmless(await headrace(['dlq', 'ls', '--url', url]), `error: é\n  | ${escaped.slice(3)}`)
  } finally {
    server.close()
  }
})
