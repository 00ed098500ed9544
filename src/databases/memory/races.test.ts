/** Tests that the in-memory database behaves like a real server when a client disconnects, and when two transactions contend for a row. */
import { expect, it } from 'vitest'
import { type MemoryOptions, MemoryParticipant, MemoryStore } from '../../entries/memory.ts'

function open(options: Partial<MemoryOptions> = {}): MemoryParticipant {
  const store = new MemoryStore('shop', { item: { key: 'id', rows: [{ id: 'a', state: 'open' }] } })
  return new MemoryParticipant('shop', store, { tables: {}, lockWaitMs: 60_000, ...options })
}

const begin = (participant: MemoryParticipant, gid: string) => participant.begin({ gid, statementTimeoutMs: 60_000 })

it('leaves no session open when the response to begin is lost', async () => {
  const shop = open({ fault: () => 'lost-after' })
  await expect(begin(shop, 'one')).rejects.toMatchObject({ code: 'engine-unavailable' })
  expect(shop.store.sessions.size).toBe(0)
})

it('leaves no session open when the client is killed during its commit', async () => {
  const shop: MemoryParticipant = open({
    fault(call) {
      if (call === 'commit') shop.kill()
      return null
    },
  })
  await expect((await begin(shop, 'one')).commit()).rejects.toMatchObject({ code: 'engine-unavailable' })
  expect(shop.store.sessions.size).toBe(0)
})

it("rechecks the condition on a row after waiting for the row's lock", async () => {
  const shop = open()
  const [holder, waiter] = [await begin(shop, 'one'), await begin(shop, 'two')]
  await holder.database.updateMany('item', 'id', [{ id: 'a', state: 'sold' }])
  const waiting = Promise.all([waiter.database.selectIn('item', 'state', ['open']), waiter.database.deleteIn('item', 'state', ['open'])])
  await new Promise(setImmediate)
  await holder.commit()
  expect(await waiting).toEqual([[], 0])
})

it('treats dates within the same second as different keys', async () => {
  const { database } = await begin(open(), 'dates')
  const ids = [new Date(100), new Date(200)]
  for (const id of ids) await database.insertMany('item', [{ id }])
  expect(await database.selectIn('item', 'id', ids.slice(1))).toHaveLength(1)
})
