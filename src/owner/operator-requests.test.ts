/**
 * Tests operator actions on a dead letter that home has committed, while phase 2 of the two-phase commit of the same
 * batch is still in progress on a database server.
 */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { waitForOutcome, nextEvent, startForTest, temporaryFolder } from '../../test/support/apps.ts'
import { RemoteDatabase } from '../../test/support/server-homes.ts'
import { useSteppedClock } from '../../test/support/stepped-clock.ts'
import { sqlite } from '../entries/sqlite.ts'
import { type App, accept, command, defineApp } from '../entries/index.ts'

/** Resolves as soon as the dead letter of key 'a' is visible in home. Phase 2 of the commit keeps failing until the test calls `finish`. */
async function inPhaseTwo() {
  useSteppedClock(20)
  const remote = new RemoteDatabase('stock')
  const store = sqlite('store', { schema: 'create table if not exists t (n integer)' })
  let fails = true
  const write = command('write', {
    input: z.null(),
    key: () => 'other',
    databases: { stock: remote.handle },
    run: async ({ databases }) => accept(await databases.stock.insertMany('item', [{ id: 'x' }])),
  })
  const note = command('note', {
    input: z.null(),
    key: () => 'a',
    databases: { store },
    retries: 0,
    onDeadLetter: 'block',
    run() {
      if (fails) throw new Error('no')
      return accept()
    },
  })
  const app = await startForTest(defineApp({ name: 'operated', commands: [write, note], home: store, dataDir: temporaryFolder() }))
  const finish = (): void => {
    remote.fault = () => null
  }
  const committed = nextEvent('headrace:batch')
  const written = app.submit(write, null)
  const failed = app.submit(note, null, { id: 'bad' })
  await new Promise<void>((resolve) => {
    remote.fault = (call) => {
      if (call !== 'commitPrepared') return null
      resolve()
      return 'lost-before'
    }
  })
  fails = false
  const deadLetters = await app.deadLetters.list()
  expect(deadLetters).toHaveLength(1)
  return { app, note, letters: deadLetters, committed, finish, ended: Promise.all([written, failed]) }
}

type DeadLetters = Awaited<ReturnType<App['deadLetters']['list']>>

const actions: Record<string, (app: App, deadLetters: DeadLetters) => Promise<unknown> | undefined> = {
  'a drop': (app, [deadLetter]) => app.deadLetters.drop(deadLetter?.position ?? 0),
  'a redrive': (app, [deadLetter]) => app.deadLetters.redrive(deadLetter?.position ?? 0),
  'a page of a redrive': (app, deadLetters) => app.link.operations.redriveMany(deadLetters),
}

describe('during phase 2 of the batch that created a dead letter,', () => {
  it.each(Object.entries(actions))('%s unblocks the key', async (_, act) => {
    const { app, note, letters: deadLetters, finish, ended } = await inPhaseTwo()
    await act(app, deadLetters)
    finish()
    await ended
    await expect.poll(() => app.deadLetters.blockedKeys(), { interval: 2 }).toEqual([])
    expect(await app.submit(note, null)).toMatchObject({ status: 'committed' })
  })

  it('a caller that waits for the outcome after a redrive gets the new outcome', async () => {
    const { app, letters: deadLetters, committed, finish, ended } = await inPhaseTwo()
    await committed
    const applied = nextEvent('headrace:outcome', ({ command: name, status }) => name === 'note' && status === 'committed')
    await app.deadLetters.redrive(deadLetters[0]?.position ?? 0)
    const outcome = waitForOutcome(app, 'note', 'bad', new AbortController().signal)
    await applied
    finish()
    await ended
    expect(await outcome).toMatchObject({ status: 'committed' })
  })
})
