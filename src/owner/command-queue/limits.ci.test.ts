/** Tests the limits on commands that are parked behind a blocked key, in an app with a command queue. */
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import { afterTest, codeOf, createNotesApp, type NotesOptions, temporaryFolder } from '../../../test/support/apps.ts'
import { sqliteQueue } from '../../entries/sqlite.ts'
import { pause } from '../../std/async/backoff.ts'

/** Starts an app whose key 'a' is blocked by a dead letter. */
async function blocked(limits: NotesOptions) {
  const file = join(temporaryFolder(), 'queue.sqlite')
  const does: NotesOptions['does'] = ({ value }) => (value < 0 ? 'throw' : 'accept')
  const n = createNotesApp({ queuePartitions: 1, retries: 0, onDeadLetter: 'block', does, ...limits })
  afterTest(() => n.app.stop())
  await n.app.start({ queue: sqliteQueue({ file }) })
  const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
  const other = sqliteQueue({ file })
  afterTest(() => other.close())
  const topic = await other.open('notes.commands')
  const parked = async (): Promise<number> => (await n.app.status()).counts.parked
  return {
    ...n,
    parked,
    untilAcknowledged: () =>
      expect.poll(async () => (await topic.counts('apply')).reduce((sum, { depth }) => sum + depth, 0), { interval: 5 }).toBe(0),
    untilParked: (count: number) => expect.poll(parked, { interval: 5 }).toBe(count),
    enqueue: (key: string, value: number) => codeOf(n.app.enqueue(n.run, { key, value })),
    unblock: () => n.app.deadLetters.drop(position),
    /** Publishes commands with the key 'a' directly to the queue, as another program would. */
    publish: (...values: number[]) =>
      topic.append(
        values.map((value) => ({
          partition: 0,
          key: 'a',
          id: `other-${value}`,
          headers: { type: 'note.run' },
          body: JSON.stringify({ key: 'a', value }),
          publishedAt: Date.now(),
          availableAt: null,
        })),
      ),
    values: () => n.effects().map(({ value }) => value),
  }
}

describe('a blocked key in an app with a command queue', () => {
  it('accepts keyParkedMax commands, including those that are still in the queue', async () => {
    const n = await blocked({ keyParkedMax: 3 })
    expect(await n.enqueue('a', 1)).toBe('nothing')
    await n.untilParked(1)
    expect(await Promise.all([2, 3, 4].map((value) => n.enqueue('a', value)))).toEqual(['nothing', 'nothing', 'key-blocked'])
    await n.untilParked(3)
    expect(await n.enqueue('a', 5)).toBe('key-blocked')
    expect(await n.app.submit(n.run, { key: 'b', value: 0 })).toMatchObject({ status: 'committed' })
    await n.unblock()
    await n.untilParked(0)
    await n.app.submit(n.run, { key: 'a', value: 6 })
    expect(n.values()).toEqual([0, 1, 2, 3, 6])
  })

  it('parks the messages of other programs beyond keyParkedMax, and then refuses its own callers', async () => {
    const n = await blocked({ keyParkedMax: 2 })
    await n.publish(1, 2, 3)
    await n.untilParked(3)
    expect(await n.enqueue('a', 4)).toBe('key-blocked')
  })

  it.each([
    ['waitingCommandsMax', { waitingCommandsMax: 50 }],
    ['waitingBytesMax', { waitingBytesMax: 1_024 }],
  ])('leaves the messages of other programs in the queue while home has reached %s', async (_, limit) => {
    const n = await blocked({ ...limit, memoryCommandsMax: 16, batchCommandsMax: 16 })
    const values = Array.from({ length: 90 }, (_, value) => value)
    // Publish in two parts, because the queue itself holds at most `waitingCommandsMax` messages.
    await n.publish(...values.slice(0, 45))
    await n.untilAcknowledged()
    await n.publish(...values.slice(45))
    await expect.poll(n.parked, { interval: 5 }).toBeGreaterThan(45)
    // No event signals that the owner has stopped fetching, so wait for a fixed time. Both limits allow about 50 commands, and
    // the messages that were already fetched at that point are parked as well.
    await pause(200)
    expect(await n.parked()).toBeLessThan(90)
    await n.unblock()
    await expect.poll(n.values, { interval: 5 }).toEqual(values)
  })
})
