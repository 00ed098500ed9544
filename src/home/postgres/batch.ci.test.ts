/**
 * Tests how many round trips to PostgreSQL a batch needs, and that the batch stays correct when it sends a statement
 * without waiting for the response.
 */
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Database } from '../../databases/contract.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { Batch } from '../contract.ts'
import { entryOf, outcomeOf, recordOf } from '../../../test/support/home/harness.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { behindProxy, opened, store } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')

/** Calls `see` with each message before the message is sent to PostgreSQL. `see` may change the statements of the message. */
function onMessage(see: (parts: readonly PipelineStatement[], connection: PostgresConnection) => readonly PipelineStatement[]): void {
  const { sendPipeline } = PostgresConnection.prototype
  const spy = vi.spyOn(PostgresConnection.prototype, 'sendPipeline').mockImplementation(function (
    this: PostgresConnection,
    parts,
    ...rest
  ) {
    return sendPipeline.call(this, see(parts, this), ...rest)
  })
  onTestFinished(() => spy.mockRestore())
}

/**
 * Counts the round trips of a batch with a new id, after an earlier batch has loaded the table definitions. A message
 * that is sent while another message is pending shares that message's round trip.
 */
async function roundTrips(work: (batch: Batch, database: Database, id: string) => Promise<unknown>): Promise<number> {
  const home = await opened((await store()).open())
  let own: PostgresConnection | null = null
  let count = 0
  onMessage((parts, connection) => {
    if (parts.some(({ text }) => text.startsWith('lock table'))) [own, count] = [connection, 0]
    if (connection === own && connection.pending === 0) count += 1
    return parts
  })
  for (const position of [1, 2]) {
    const entry = entryOf(position)
    const batch = await home.begin(['left'], [entry.id])
    await work(batch, batch.database('left'), entry.id)
    await batch.commit(recordOf({ position, outcomes: [outcomeOf(entry)] }))
  }
  return count
}

describe.skipIf(missing !== null)(`a batch on PostgreSQL${skipSuffix(missing)}`, () => {
  it('takes four round trips when its reads run concurrently and its writes run concurrently', async () => {
    const count = await roundTrips(async (_, database, id) => {
      await Promise.all([database.selectIn('item', 'id', [id]), database.selectIn('pair', 'a', [id])])
      await Promise.all([
        database.insertMany('item', [{ id, n: 1 }]),
        database.addMany('item', 'id', [{ id, n: 1 }]),
        database.sql`insert into pair values (${id}, 1, 1)`,
      ])
    })
    expect(count).toBe(4)
  })

  it('takes no extra round trip for a savepoint that is followed by a statement', async () => {
    const count = await roundTrips(async (batch, database, id) => {
      for (const command of ['a', 'b', 'c']) {
        await batch.savepoint()
        await database.insertMany('item', [{ id: id + command, n: 1 }])
        await batch.releaseSavepoint()
      }
    })
    expect(count).toBe(1 + 3 + 1)
  })

  it('counts as stalled while its savepoint has no response, even on a responsive server, so no command is blamed', async () => {
    const { proxy, home } = await behindProxy(await store())
    const batch = await home.begin(['left'], [])
    await batch.savepoint()
    await batch.releaseSavepoint()
    expect(await batch.stalled?.(5_000)).toBe(false)
    proxy.forget()
    await batch.savepoint()
    expect(await batch.stalled?.(5_000)).toBe(true)
  })

  it('does not count as stalled while a slow statement runs after its savepoint', async () => {
    const at = await store()
    const batch = await (await opened(at.open())).begin(['left'], [])
    await batch.savepoint()
    const slow = codeOf(batch.database('left').sql`select pg_sleep(20)`)
    await expect.poll(() => batch.stalled?.(5_000)).toBe(false)
    await batch.abort()
    expect(await slow).not.toBe('nothing')
  })

  it("does not roll back to the previous command's savepoint when creating the next savepoint has failed", async () => {
    const at = await store()
    const home = await opened(at.open())
    const batch = await home.begin(['left'], [])
    const insert = (id: string) => batch.database('left').insertMany('item', [{ id, n: 1 }])
    await batch.savepoint()
    await insert('first')
    await batch.releaseSavepoint()
    onMessage((parts) => parts.map((part) => (part.text.startsWith('release') ? { ...part, text: 'select 1 / 0' } : part)))
    await batch.savepoint()
    expect(await codeOf(insert('second'))).not.toBe('nothing')
    await expect(batch.rollbackToSavepoint()).rejects.toThrow('division by zero')
    expect(await codeOf(batch.commit(recordOf({ outcomes: [outcomeOf(entryOf(1))] })))).not.toBe('nothing')
    expect(await at.sql('select id from item')).toEqual([])
  })
})
