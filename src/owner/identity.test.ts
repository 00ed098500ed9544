/** Tests that a command keeps the identity of its caller when the command is stored and applied later. */
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { z } from 'zod'
import { accept, type App, command, defineApp } from '../entries/index.ts'
import { sqliteQueue } from '../components/queue/sqlite/engine.ts'
import { afterTest, startForTest, temporaryFolder } from '../../test/support/apps.ts'

const anyone = z.object({ name: z.string() })

/**
 * Defines an app that records the tenant, caller and text of each command that it applies. If `fails` is true, the
 * handler throws instead.
 */
function sayings({ dataDir = temporaryFolder(), fails = false, caller = anyone as z.ZodType<{ name: string }> } = {}) {
  const received: string[] = []
  const say = command('thing.say', {
    input: z.object({ text: z.string() }),
    caller,
    key: (_input, { tenant }) => tenant,
    retries: 0,
    onDeadLetter: 'block',
    run: ({ input, tenant, caller }) => {
      if (fails) throw new Error('not today')
      received.push(`${tenant}/${caller.name}: ${input.text}`)
      return accept()
    },
  })
  const app: App = defineApp({ name: 'sayings', commands: [say], dataDir })
  return { app, say, received, dataDir }
}

it('a redriven command, and a command parked behind it, keep their callers across a restart', async () => {
  const before = sayings({ fails: true })
  await before.app.start()
  const sent = { tenant: 'acme', caller: { name: 'ann' } }
  const { position } = await before.app.submit(before.say, { text: 'first' }, sent)
  await before.app.enqueue(before.say, { text: 'second' }, { ...sent, id: 'second', caller: { name: 'bob' } })
  expect(await before.app.deadLetters.get(position)).toMatchObject({ tenant: 'acme', caller: '{"name":"ann"}' })
  await before.app.stop()

  const { app, received } = sayings({ dataDir: before.dataDir })
  await startForTest(app)
  await app.deadLetters.redrive(position)
  await app.link.awaitOutcome({ command: 'thing.say', tenant: 'acme', id: 'second' }, new AbortController().signal)
  expect(received).toEqual(['acme/ann: first', 'acme/bob: second'])
})

it('a redriven command fails with caller-refused if a later version of the app no longer accepts its caller', async () => {
  const before = sayings({ fails: true })
  await before.app.start()
  const { position } = await before.app.submit(before.say, { text: 'first' }, { caller: { name: 'ann' } })
  await before.app.stop()

  const { app, received } = sayings({ dataDir: before.dataDir, caller: z.object({ name: z.literal('bob') }) })
  await startForTest(app)
  await app.deadLetters.redrive(position)
  await expect.poll(async () => (await app.deadLetters.list()).map(({ code }) => code)).toEqual(['caller-refused'])
  expect(received).toEqual([])
})

it('a resend of a stored command gets its outcome, even if the owner would now refuse its caller', async () => {
  const before = sayings({ fails: true })
  await before.app.start()
  const caller = { name: 'ann' }
  const { position } = await before.app.submit(before.say, { text: 'first' }, { caller })
  await before.app.enqueue(before.say, { text: 'second' }, { id: 'second', caller })
  await before.app.stop()

  const { app } = sayings({ dataDir: before.dataDir, caller: z.object({ name: z.literal('bob') }) })
  await startForTest(app)
  const sent = { command: 'thing.say', tenant: 'default', caller: JSON.stringify(caller), input: '{"text":"second"}' }
  const resultOf = (id: string): Promise<string> =>
    new Promise((resolve) => {
      app.link.take(
        { ...sent, id, patient: false, prompt: false, again: true, suspect: false },
        { settled: ({ status }) => resolve(status), kept: () => resolve('kept'), refused: ({ code }) => resolve(code) },
      )
    })
  expect(await resultOf('never sent before')).toBe('id-invalid')
  expect(await resultOf('new')).toBe('caller-refused')
  const second = resultOf('second')
  await app.deadLetters.drop(position)
  expect(await second).toBe('failed')
})

it('a command keeps its caller when it passes through a queue', async () => {
  const { app, say, received } = sayings()
  afterTest(() => app.stop())
  await app.start({ queue: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }) })
  await app.submit(say, { text: 'hello' }, { tenant: 'ann@acme', caller: { name: 'Änn\u0000\ud800' } })
  expect(received).toEqual(['ann@acme/Änn\u0000\ud800: hello'])
})
