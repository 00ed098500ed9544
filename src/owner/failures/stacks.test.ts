/** Tests that a dead letter and its log line say where the app's code threw. */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, temporaryFolder } from '../../../test/support/apps.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { planRedrive } from '../../home/stored-commands.ts'
import { type AnyCommand, accept, command, defineApp, followUp, table } from '../../entries/index.ts'
import { logEvents } from '../../operate/observe/log.ts'
import { createTestApp } from '../../tools/testing/test-app.ts'

const db = sqlite('db', { schema: ['create table lot (id text primary key not null)'] })
const lots = table<{ id: string }>(db, 'lot').key('id')
const common = { input: z.object({}), key: () => 'lot', retries: 1 }
const batch = { ...common, databases: { db }, load: () => null, decide: () => accept(), save: () => undefined }
const throwing = (thrown: unknown) => command('fail', { ...common, run: () => Promise.reject(thrown) })

/** Throws an error whose stack has the frame of an app. Frames of this file do not count, because it is in Headrace's folder. */
function coverOf(): never {
  throw Object.assign(new TypeError('no photo'), { stack: 'TypeError: no photo\n    at coverOf (/app/lots.ts:7:3)' })
}
const stack = 'TypeError\nat coverOf (/app/lots.ts:7:3)'

/** Sends `failing` as a follow-up. Returns its dead letter, and the fields of the lines that were logged at each level. */
async function fail(failing: AnyCommand) {
  const logged = { warn: [] as object[], error: [] as object[] }
  const ignore = (): void => undefined
  afterTest(
    logEvents('stacks', {
      debug: ignore,
      info: ignore,
      warn: (fields) => logged.warn.push(fields),
      error: (fields) => logged.error.push(fields),
    }),
  )
  const send = command('send', { ...common, run: () => accept(null, { send: [followUp(failing, {})] }) })
  const app = await createTestApp(defineApp({ name: 'stacks', commands: [send, failing], dataDir: temporaryFolder() }))
  afterTest(() => app.stop())
  await app.submit(send, {})
  await app.advance(0)
  await expect.poll(() => logged.error, { timeout: 10_000, interval: 5 }).toHaveLength(1)
  const [deadLetter] = await app.deadLetters.list()
  return { deadLetter: deadLetter as NonNullable<typeof deadLetter>, logged }
}

test.each<[string, AnyCommand]>([
  ['run with tables', command('fail', { ...common, tables: { lots }, run: ({ tables }) => tables.lots.get('a').then(coverOf) })],
  ['run with databases', command('fail', { ...common, databases: { db }, run: coverOf })],
  ['load', command('fail', { ...batch, load: coverOf })],
  ['decide', command('fail', { ...batch, decide: coverOf })],
  ['save', command('fail', { ...batch, save: coverOf })],
  ['run after perform', command('fail', { ...common, perform: () => null, run: coverOf })],
])('the stack of %s is in the dead letter and in the log', async (_, failing) => {
  const { deadLetter, logged } = await fail(failing)
  expect(deadLetter).toMatchObject({ message: 'no photo', stack })
  expect(logged.error).toMatchObject([{ stack }])
})

test('the stack of perform is in the dead letter, and in the log line of the failed call', async () => {
  const { deadLetter, logged } = await fail(
    command('fail', { ...common, perform: coverOf, performOptions: { attempts: 1 }, run: () => accept() }),
  )
  expect(deadLetter).toMatchObject({ code: 'perform-failed', stack })
  expect(logged.warn).toContainEqual(expect.objectContaining({ attempt: 1, stack }))
})

test.each<[string, AnyCommand]>([
  ['a thrown string', throwing('no photo')],
  ['a thrown object', throwing({ stack: 7 })],
  ['a failure that Headrace itself reports', command('fail', { ...common, run: () => accept(1n) })],
])('%s has no stack', async (_, failing) => {
  const { deadLetter, logged } = await fail(failing)
  expect(deadLetter).not.toHaveProperty('stack')
  expect(logged.error[0]).not.toHaveProperty('stack')
})

test('a redriven command does not keep the stack', async () => {
  const { deadLetter } = await fail(command('fail', { ...common, run: coverOf }))
  const { parked } = planRedrive([deadLetter], { outcomes: new Map(), waits: () => false, blocking: [] })
  expect(parked.map((entry) => 'stack' in entry)).toEqual([false])
})
