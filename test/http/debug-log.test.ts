/** Tests that the server logs one line for each command when the log level is 'debug'. */
import { fastify as createFastify } from 'fastify'
import { expect, test } from 'vitest'
import { createConsoleLog } from '../../src/tools/cli/start/console-log.ts'
import { createTerminal } from '../../src/tools/cli/shell/terminal.ts'
import { headrace } from '../../src/edge/index.ts'
import { afterTest, type Notes, createNotesApp, startForTest } from '../support/apps.ts'

type Line = Readonly<Record<string, unknown>>

async function logged(level: string, options: Parameters<typeof createNotesApp>[0] = {}): Promise<Notes & { readonly lines: Line[] }> {
  const n = createNotesApp({ ...options, does: ({ value }) => (value === 1 ? 'accept' : value === 2 ? 'reject' : 'throw') })
  await startForTest(n.app)
  const lines: Line[] = []
  const server = createFastify({ logger: { level, stream: { write: (line) => void lines.push(JSON.parse(line) as Line) } } })
  afterTest(() => server.close())
  await server.register(headrace, { app: n.app })
  return { ...n, lines }
}

test('logs the outcome or the refusal of each command at the level debug', async () => {
  const { app, run, lines } = await logged('debug')
  await app.submit(run, { key: 'a', value: 1 }, { id: 'one' })
  await app.submit(run, { key: 'a', value: 1 }, { id: 'one' })
  await expect(app.submit(run, { key: 'a', value: 2 }, { id: 'one' })).rejects.toThrow()
  await app.submit(run, { key: 'b', value: 2 }, { id: 'two', tenant: 'ann' })
  await expect(app.submit(run, { key: 'a' } as never, { id: 'three' })).rejects.toThrow()
  expect(lines).toMatchObject([
    { level: 20, msg: 'committed', command: 'note.run', id: 'one', key: 'a', ms: expect.any(Number) as number },
    { msg: 'repeated', id: 'one' },
    { msg: 'refused', id: 'one', code: 'id-reused' },
    { msg: 'rejected', id: 'two', tenant: 'ann', code: expect.any(String) as string },
    { msg: 'refused', id: 'three', code: 'input-invalid', reason: expect.stringContaining('value') as string },
  ])
})

test('logs no line per command at the level info, but logs a dead letter', async () => {
  const { app, run, lines } = await logged('info', { retryBaseMs: 1, retryMaxMs: 1 })
  await app.submit(run, { key: 'a', value: 1 })
  expect(lines).toEqual([])
  await app.submit(run, { key: 'a', value: 3 })
  expect(lines.at(-1)?.['msg']).toContain('was dead-lettered')
})

test('escapes line breaks and terminal control sequences in a logged key', () => {
  const written: string[] = []
  const stream = { write: (chunk: string) => void written.push(chunk) } as unknown as NodeJS.WritableStream
  createConsoleLog(createTerminal(false, { stdout: stream, stderr: stream, environment: {} }), 'debug').debug(
    { key: 'a\nb\u001b[2J' },
    'committed',
  )
  expect(written.join('')).toMatch(/^ +[\d:.]+ {2}debug {2}committed {2}key=a\\nb\\u001b\[2J\n$/)
})
