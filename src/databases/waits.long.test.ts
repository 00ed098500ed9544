/** Tests, on every engine, the calls that have to wait in a participant: how their wait ends, and which other calls they block. */
import type { Socket } from 'node:net'
import { describe, expect, it, onTestFinished } from 'vitest'
import { codeOf } from '../../test/support/assertions.ts'
import { pause } from '../std/async/backoff.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { engines, newGid, managedPoolEngines, type TestDatabase, titleOf } from '../../test/support/databases/engines.ts'
import type { Branch, BranchStart, Participant } from './participant-contract.ts'

/** A timeout that is longer than any test waits. If a call ends, something other than this timeout has ended it. */
const limitMs = 600_000
const soon = (call: Promise<unknown>): Promise<string> => withTimeout(codeOf(call), 15_000, () => 'no answer')
const begin = (participant: Participant, overrides: Partial<BranchStart> = {}): Promise<Branch> =>
  participant.begin({ gid: newGid(), statementTimeoutMs: limitMs, ...overrides })

/** Begins branches until one `begin` has to wait, and returns that pending call. */
async function waiter(participant: Participant, overrides: Partial<BranchStart> = {}): Promise<{ begun: Promise<Branch> }> {
  await begin(participant)
  for (;;) {
    const begun = begin(participant, overrides)
    if ((await withTimeout(begun, 300, () => null)) === null) return { begun }
  }
}

async function proxyTo({ port = 0 }: TestDatabase): Promise<TcpProxy> {
  const proxy = await TcpProxy.to(port)
  onTestFinished(() => proxy.close())
  return proxy
}

for (const engine of engines)
  describe.skipIf(engine.skipReason !== null)(titleOf(engine, 'a branch that waits in the queue'), () => {
    it('is aborted by its signal', async () => {
      const participant = await (await engine.createDatabase()).open({ limitMs, branchesMax: 1 })
      const caller = new AbortController()
      const { begun } = await waiter(participant, { signal: caller.signal })
      caller.abort()
      expect(await soon(begun)).toBe('wait-aborted')
    })

    it('is refused when its participant closes, regardless of which branch it is waiting for', async () => {
      const place = await engine.createDatabase()
      const participant = await place.open({ limitMs, branchesMax: 1 })
      if (!engine.hasServer) await begin(await place.open())
      const { begun } = engine.hasServer ? await waiter(participant) : { begun: begin(participant) }
      const result = soon(begun)
      await pause(10)
      await participant.close()
      expect(await result).toBe('engine-unavailable')
    })
  })

for (const engine of managedPoolEngines)
  describe.skipIf(engine.skipReason !== null)(titleOf(engine, 'a participant'), () => {
    it('closes while the server does not respond, fails its pending calls, and leaves no socket open', async () => {
      const place = await engine.createDatabase()
      const proxy = await proxyTo(place)
      const participant = await place.open({ port: proxy.port, limitMs })
      const [idle, busy] = [await begin(participant), await begin(participant)]
      const sockets = [idle, busy].map(({ client }) => (client as { connection: { stream: Socket } }).connection.stream)
      await Promise.all([idle.abort(), busy.database.sql`select 1`, participant.reader.sql`select 1`])
      proxy.hold()
      const calls = [
        (busy.client as { query(text: string): Promise<unknown> }).query('select 1').catch(() => undefined),
        participant.reader.sql`select 1`,
        participant.reader.sql`select 'on a new connection'`,
      ].map(soon)
      await pause(10)
      expect(await soon(participant.close())).toBe('nothing')
      expect(await Promise.all(calls)).toEqual(['nothing', 'engine-unavailable', 'engine-unavailable'])
      expect(sockets.map(({ destroyed }) => destroyed)).toEqual([true, true])
    })

    it('lets transactions proceed while its migration waits for a long-running reader, and migrates afterwards', async () => {
      const place = await engine.createDatabase()
      const participant = await place.open({ limitMs })
      const reader = await begin(participant)
      await reader.database.sql`select id from item`
      const migrated = codeOf((await place.open({ extraSchema: 'alter table item add column note text' })).migrate())
      await pause(300)
      const writer = await begin(participant)
      expect(await withTimeout(codeOf(writer.database.sql`insert into item (id) values ('a')`), 8_000)).toBe('nothing')
      await Promise.all([writer.commit(), reader.abort()])
      expect(await migrated).toBe('nothing')
      expect(await participant.reader.sql`select id, note from item`).toEqual([{ id: 'a', note: null }])
    })

    it('aborts a waiting migration when it is closed', async () => {
      const place = await engine.createDatabase()
      await (await begin(await place.open())).database.sql`select id from item`
      const participant = await place.open({ extraSchema: 'alter table item add column note text' })
      const result = soon(participant.migrate())
      await pause(100)
      await participant.close()
      expect(await result).toBe('engine-unavailable')
    })

    it("raises the server's idle timeout for a branch to idleMsMin", async () => {
      const branch = await begin(await (await engine.createDatabase()).open({ idleMsMin: 7_200_000 }))
      const { sql } = branch.database
      const [row] =
        engine.name === 'PostgreSQL'
          ? await sql`select setting::int / 1000 as s from pg_settings where name = 'idle_in_transaction_session_timeout'`
          : await sql`select @@wait_timeout as s`
      expect(row).toEqual({ s: 7_200 })
    })
  })
