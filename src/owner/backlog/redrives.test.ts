import { describe, expect, it } from 'vitest'
import { type NotesOptions, createNotesApp, startForTest, sendCommand } from '../../../test/support/apps.ts'
import type { ListedDeadLetter } from '../../link/contract.ts'
import { forward } from '../../link/forward.ts'

/** Starts an app with one dead letter for each entry of `keys`. The value in each dead letter's input is its index in `keys`. */
async function withDeadLetters(keys: readonly string[], options: NotesOptions = {}) {
  const state = { fails: (_value: number): boolean => true }
  const n = createNotesApp({ retries: 0, does: ({ value }) => (state.fails(value) ? 'throw' : 'accept'), ...options })
  await startForTest(n.app)
  const send = (key: string, value: number) => n.app.submit(n.run, { key, value })
  for (const [value, key] of keys.entries()) await send(key, value)
  state.fails = () => false
  const { redriveMany } = forward(() => n.app.link).operations
  const ends = async (deadLetters: readonly ListedDeadLetter[]) => (await redriveMany(deadLetters)).ends
  const applied = (values: readonly number[]) => expect.poll(() => n.effects().map(({ value }) => value), { interval: 2 }).toEqual(values)
  return { n, state, send, redriveMany, ends, applied, letters: await n.app.deadLetters.list() }
}

describe('one page of a redrive', () => {
  it('redrives no dead letter twice, even if the command has failed again since it was listed', async () => {
    const { n, state, ends, applied, letters: deadLetters } = await withDeadLetters(['a', 'a', 'b'])
    await expect.poll(Date.now, { interval: 1 }).toBeGreaterThan(deadLetters[2]?.diedAt ?? 0)
    state.fails = (value) => value === 2
    expect(await Promise.all([ends(deadLetters), ends(deadLetters)])).toEqual([Array(3).fill('queued'), Array(3).fill('gone')])
    await applied([0, 1])
    expect(await n.app.deadLetters.list()).toMatchObject([{ key: 'b' }])
  })

  it.each([{ batchCommandsMax: 2 }, { batchBytesMax: 1024 }])('is no larger than one batch, with %j', async (limits) => {
    const { ends, letters: deadLetters } = await withDeadLetters(
      [...'abc'].map((key) => key.repeat(200)).concat('d'.repeat(200), 'e'.repeat(200)),
      limits,
    )
    expect((await ends(deadLetters)).length).toBe('batchCommandsMax' in limits ? 2 : 4)
  })

  it('leaves half of keyParkedMax for live callers, and keeps the dead letters of a key in order', async () => {
    const { ends, applied, letters: deadLetters } = await withDeadLetters(['a', 'a', 'a', 'b', 'a'], { keyParkedMax: 4 })
    expect(await ends(deadLetters)).toEqual(['queued', 'queued', 'later', 'queued', 'later'])
    expect(await ends(deadLetters)).toEqual(['gone', 'gone', 'queued', 'gone', 'queued'])
    await applied([0, 1, 3, 2, 4])
  })

  it('leaves half of waitingCommandsMax for live callers, and reports that limit as the reason', async () => {
    const { redriveMany, letters: deadLetters } = await withDeadLetters(['a', 'b', 'c'], { waitingCommandsMax: 4 })
    expect(await redriveMany(deadLetters)).toMatchObject({
      ends: ['queued', 'queued', 'later'],
      reason: expect.stringContaining('waitingCommandsMax is 4'),
    })
  })

  it('redrives the dead letter that blocks a key, even if the commands parked behind it have filled home', async () => {
    const {
      n,
      ends,
      applied,
      letters: deadLetters,
    } = await withDeadLetters(['a'], { onDeadLetter: 'block', waitingCommandsMax: 2, keyParkedMax: 2 })
    for (const value of [1, 2]) await n.app.enqueue(n.run, { key: 'a', value })
    expect(await ends(deadLetters)).toEqual(['queued'])
    await applied([0, 1, 2])
  })

  it('leaves half of waitingCommandsMax free across all pages if the key of the dead letters stays blocked', async () => {
    const { n, letters: deadLetters } = await withDeadLetters(['a', 'a', 'a', 'a'])
    await n.app.stop()
    const { ends } = await withDeadLetters(['a'], { dataDir: n.dataDir, onDeadLetter: 'block', waitingCommandsMax: 4 })
    await ends(deadLetters)
    expect(await ends(deadLetters)).toEqual(['gone', 'gone', 'later', 'later'])
  })

  it('reads a bounded number of bytes, including the bytes of dead letters that it skips', async () => {
    const { n, state, ends } = await withDeadLetters([], { batchBytesMax: 256 * 1024 })
    state.fails = () => true
    for (let value = 0; value < 9; value++) await sendCommand(n.app, 'note.run', { key: 'a', value, more: 'x'.repeat(200_000) }).outcome
    const others = (await n.app.deadLetters.list()).map(({ position }) => ({ position, diedAt: 1 }))
    expect(await ends(others)).toEqual(Array(7).fill('gone'))
  })

  it('adds no commands to a key that is waiting for its next retry', async () => {
    const failing = await withDeadLetters(['a', 'a', 'b'])
    await failing.n.app.stop()
    const { dataDir } = failing.n
    const { state, ends } = await withDeadLetters([], { dataDir, retries: 1, retryBaseMs: 60_000, retryMaxMs: 60_000 })
    state.fails = () => true
    expect(await ends(failing.letters.slice(0, 1))).toEqual(['queued'])
    expect(await ends(failing.letters.slice(1))).toEqual(['later', 'queued'])
  })
})
