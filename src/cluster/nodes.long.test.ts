/**
 * Tests several nodes that share a home in PostgreSQL. The nodes are app objects in one process, and behave as several
 * plugins or programs would.
 */
import { join } from 'node:path'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { codeOf, nextEvent, temporaryFolder } from '../../test/support/apps.ts'
import { type App, defineApp } from '../entries/index.ts'
import { sqliteQueue } from '../components/queue/sqlite/engine.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { connectClient, countingApp, createDatabase, nodes, resets, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`nodes that share a home${skipSuffix(missing)}`, () => {
  it('all accept commands, and a single owner applies them', async () => {
    const url = await createDatabase()
    const all = [await startApp(countingApp(url)), await startApp(countingApp(url)), await startApp(countingApp(url))]
    const results = await Promise.all(
      all.flatMap(({ app, add }, index) => Array.from({ length: 100 }, (_, n) => app.submit(add, { id: 'one' }, { id: `${index}-${n}` }))),
    )
    const counted = results.map((each) => (each as { readonly result: { readonly n: number } }).result.n).sort((a, b) => a - b)
    expect(counted).toEqual(Array.from({ length: 300 }, (_, n) => n + 1))
    const [first] = all
    await expect.poll(async () => (await nodes(first!.app)).length).toBe(3)
    expect((await nodes(first!.app)).filter(({ owner }) => owner)).toHaveLength(1)
  })

  it('hand over ownership when they stop, without any caller getting an error', async () => {
    const url = await createDatabase()
    const all = [await startApp(countingApp(url)), await startApp(countingApp(url)), await startApp(countingApp(url))]
    let going = true
    const results: unknown[] = []
    const writers = all.map(async ({ app, add }, index) => {
      for (let n = 0; going; n++) {
        // Stop writing to the first node before it is stopped. A stopped node refuses commands, and a real program knows when it
        // stops its own node.
        if (index === 0 && n >= 50) break
        results.push(await app.submit(add, { id: 'one' }, { id: `${index}-${n}` }))
      }
    })
    await writers[0]
    const owner = async (of: App): Promise<string | undefined> => (await nodes(of)).find((each) => each.owner)?.name
    const last = all[2]!.app
    const before = await owner(last)
    await all[0]?.app.stop()
    await expect.poll(async () => [undefined, before].includes(await owner(last))).toBe(false)
    going = false
    await Promise.all(writers)
    expect(results.every((result) => (result as { status: string }).status === 'committed')).toBe(true)
    expect(await last.query(all[2]!.count, { id: 'one' })).toBe(results.length)
  })

  it('immediately refuse commands that arrive while they are stopping', async () => {
    const url = await createDatabase()
    await startApp(countingApp(url))
    const leaving = await startApp(countingApp(url, { stopTimeoutMs: 600_000 }))
    const stopped = leaving.app.stop()
    await expect(leaving.app.submit(leaving.add, { id: 'one' })).rejects.toMatchObject({ code: 'stopping' })
    await stopped
  })

  it('apply their pending commands if they become the owner while they are stopping', async () => {
    const url = await createDatabase()
    await (await startApp(countingApp(url))).app.stop()
    const client = await connectClient(url)
    await client.query(`update headrace.headrace_home set successor = 'gone'`)
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    const result = app.submit(add, { id: 'one' })
    const stopped = app.stop()
    await client.query(`update headrace.headrace_home set successor = 'b'`)
    expect(await result).toMatchObject({ status: 'committed' })
    await stopped
  })

  it('confirm that they still own home before they report an id as unknown', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const { app } = await startApp(countingApp(url, { nodeName: 'a' }))
    // Simulate another node that took over home and then disappeared immediately.
    await client.query(`update headrace.headrace_home set node = 'gone'`)
    expect(await app.link.outcome({ command: 'counter.add', tenant: 'default', id: 'x' })).toEqual({ state: 'unknown' })
    expect((await client.query('select node from headrace.headrace_home')).rows).toEqual([{ node: 'a' }])
  })

  it('never return a query result that a write has invalidated, whichever nodes received the two requests', async () => {
    const url = await createDatabase()
    const all = [await startApp(countingApp(url)), await startApp(countingApp(url)), await startApp(countingApp(url))]
    for (let n = 1; n <= 150; n++) {
      const [writer, reader] = [all[n % 3]!, all[(n * 7 + 1) % 3]!]
      await writer.app.submit(writer.add, { id: 'one' })
      expect(await reader.app.query(reader.count, { id: 'one' })).toBe(n)
      expect(await reader.app.query(reader.count, { id: 'one' })).toBe(n)
    }
    for (const { app } of all) {
      const { hits, misses } = (await app.status()).cache as { readonly hits: number; readonly misses: number }
      expect(hits + misses).toBe(100)
      // The bound is loose, because each pause of half a second may cost one cache hit. After such a pause, the owner reads its
      // own invalidations from home again.
      expect(hits).toBeGreaterThan(25)
    }
  })

  it("return no stale result after they take over, even if they had no query since another node's write", async () => {
    const url = await createDatabase()
    const [first, second] = [await startApp(countingApp(url)), await startApp(countingApp(url))]
    await first.app.submit(first.add, { id: 'one' })
    expect(await second.app.query(second.count, { id: 'one' })).toBe(1)
    await first.app.submit(first.add, { id: 'one' })
    await first.app.stop()
    await second.app.submit(second.add, { id: 'two' })
    // After two heartbeats, the node is certain that it is the owner, so it serves cached results without checking home.
    await new Promise((resolve) => setTimeout(resolve, 500))
    expect(await second.app.query(second.count, { id: 'one' })).toBe(2)
  })

  it('return no result that a database failover has undone, even if the batch numbers are reused', async () => {
    const url = await createDatabase()
    const all = [await startApp(countingApp(url)), await startApp(countingApp(url))]
    const [{ app, add }] = all as [(typeof all)[0], (typeof all)[0]]
    const fill = async (times: number): Promise<void> => {
      for (let n = 0; n < times; n++) await app.submit(add, { id: 'other' })
    }
    const queryAll = (id: string): Promise<unknown[]> => Promise.all(all.map((each) => each.app.query(each.count, { id })))
    await fill(10)
    await app.submit(add, { id: 'one' })
    expect([await queryAll('one'), await queryAll('two')]).toEqual([
      [1, 1],
      [0, 0],
    ])
    // Simulate a failover to a standby database server that was ten batches behind.
    const client = await connectClient(url)
    await client.query(`update headrace.headrace_home set batch = batch - 10; delete from counter where id = 'one'`)
    await app.submit(add, { id: 'two' })
    expect([await queryAll('one'), await queryAll('two')]).toEqual([
      [0, 0],
      [1, 1],
    ])
    await app.submit(add, { id: 'one' })
    await fill(12)
    expect(await queryAll('one')).toEqual([1, 1])
  })

  it('return no result that a database failover has undone, even if no write follows the failover', async () => {
    const url = await createDatabase()
    const all = [await startApp(countingApp(url)), await startApp(countingApp(url))]
    const [{ app, add }] = all as [(typeof all)[0], (typeof all)[0]]
    await app.submit(add, { id: 'one' })
    await app.submit(add, { id: 'one' })
    const queryAll = (): Promise<unknown[]> => Promise.all(all.map((each) => each.app.query(each.count, { id: 'one' })))
    expect(await queryAll()).toEqual([2, 2])
    const notice = nextEvent('headrace:notice', ({ message }) =>
      message.includes('ends at batch 1, but batch 2 was committed and acknowledged'),
    )
    const named = nextEvent('headrace:notice', ({ level, message }) => level === 'error' && message.includes('has lost batches 2 to 2'))
    await (await connectClient(url)).query(`update headrace.headrace_home set batch = batch - 1; update counter set n = 1`)
    // The timeout is shorter than the TTL of the cached results, which is one minute.
    await expect.poll(queryAll, { timeout: 30_000 }).toEqual([1, 1])
    await Promise.all([notice, named])
  })

  it('hand ownership to the node that has commands which the other nodes do not know', async () => {
    const url = await createDatabase()
    const old = await startApp(countingApp(url))
    const client = await connectClient(url)
    // This trigger discards the new node's request for ownership, so that the handover is delayed until the trigger is dropped.
    await client.query(`
      create function stay() returns trigger language plpgsql as $$ begin new.successor := null; return new; end $$;
      create trigger stay before update on headrace.headrace_home for each row execute function stay()`)
    const next = await startApp(countingApp(url, {}, true))
    const address = { command: 'counter.reset', tenant: 'default', id: 'x' }
    const result = next.app.submit(next.reset, {}, { id: 'x' })
    expect(await next.app.link.outcome(address)).toEqual({ state: 'pending' })
    const outcome = next.app.link.awaitOutcome(address, AbortSignal.timeout(60_000))
    await client.query('drop trigger stay on headrace.headrace_home')
    expect(await outcome).toMatchObject({ status: 'committed' })
    expect(await result).toMatchObject({ status: 'committed', result: 'done' })
    expect(await old.app.submit(old.add, { id: 'one' })).toMatchObject({ status: 'committed' })
    await expect(old.app.submit(next.reset, {})).resolves.toMatchObject({ status: 'committed' })
  })

  it('keep a stored command that only a newer app knows until a node with that app runs again', async () => {
    const url = await createDatabase()
    const options = { retryBaseMs: 1, retryMaxMs: 20 }
    const old = await startApp(countingApp(url, options))
    const newer = await startApp(countingApp(url, options, true))
    resets.may = false
    const enqueued = await newer.app.enqueue(newer.reset, {}, { id: 'kept' })
    expect(enqueued.id).toBe('kept')
    await newer.app.stop()
    for (let attempts = 0; attempts < 5; attempts++)
      await nextEvent('headrace:retry', ({ error }) => HeadraceError.is(error) && error.code === 'command-unknown')
    expect(await old.app.deadLetters.list()).toEqual([])
    resets.may = true
    const newest = await startApp(countingApp(url, options, true))
    expect(await newest.app.submit(newest.reset, {}, { id: 'kept' })).toMatchObject({ status: 'committed' })
    // The command is kept for one hour. After that, no newer node is expected, and the command becomes a dead letter.
    resets.may = false
    await newest.app.enqueue(newest.reset, {}, { id: 'late' })
    await newest.app.stop()
    const acceptedAt = Date.now()
    vi.useFakeTimers({ toFake: ['Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const unknown = nextEvent('headrace:retry', () => Date.now() > acceptedAt + 3_000_000)
    vi.setSystemTime(acceptedAt + 3_590_000)
    await unknown
    expect(await old.app.deadLetters.list()).toEqual([])
    vi.setSystemTime(acceptedAt + 3_601_000)
    await expect.poll(() => old.app.deadLetters.list()).toMatchObject([{ id: 'counter.reset/default/late', code: 'command-unknown' }])
  })

  it('report a command that the newer app has removed as unknown only after the old node has left', async () => {
    const url = await createDatabase()
    const old = await startApp(countingApp(url, { nodeName: 'a' }, true))
    const newer = await startApp(countingApp(url, { nodeName: 'b' }))
    await expect.poll(() => nodes(old.app)).toHaveLength(2)
    await old.app.link.operations.drain('a', true)
    await expect.poll(() => nodes(old.app)).toMatchObject([{ owner: false }, { owner: true }])
    await newer.app.link.operations.drain('a', false)
    const address = { command: 'counter.reset', tenant: 'default', id: 'x' }
    const signal = AbortSignal.timeout(60_000)
    for (const call of [
      () => old.app.submit(old.reset, {}, { signal }),
      () => old.app.link.outcome(address),
      () => old.app.link.awaitOutcome(address, signal),
    ])
      await expect(call()).rejects.toMatchObject({ code: 'not-ready' })
    await old.app.stop()
    await expect.poll(() => newer.app.link.outcome(address).catch((error: unknown) => error)).toMatchObject({ code: 'command-unknown' })
  })

  it('share their rate limits, whose counts are reset at most once per new owner', async () => {
    const url = await createDatabase()
    const rates = { tenant: { commands: 5, seconds: 86_400 } }
    const all = [await startApp(countingApp(url, { rates })), await startApp(countingApp(url, { rates }))]
    const taken = async (senders: typeof all): Promise<number> => {
      const sent = senders.flatMap(({ app, add }) => Array.from({ length: 8 }, () => app.submit(add, { id: 'one' })))
      const results = await Promise.allSettled(sent)
      const refused = results.flatMap((result) => (result.status === 'rejected' ? [result.reason as unknown] : []))
      for (const error of refused) expect(error).toMatchObject({ code: 'rate-limited', details: { rateLimit: { policy: 'tenant' } } })
      return results.length - refused.length
    }
    expect(await taken(all)).toBe(5)
    await all[0]?.app.stop()
    expect(await taken(all.slice(1))).toBe(5)
    expect(await taken(all.slice(1))).toBe(0)
  })

  it("drain and resume on an operator's request", async () => {
    const url = await createDatabase()
    const [a, b] = [await startApp(countingApp(url, { nodeName: 'a' })), await startApp(countingApp(url, { nodeName: 'b' }))]
    await expect
      .poll(() => nodes(a.app))
      .toMatchObject([
        { name: 'a', owner: true, state: 'ready' },
        { name: 'b', owner: false, state: 'ready' },
      ])
    await b.app.link.operations.drain('a', true)
    await expect
      .poll(() => nodes(a.app))
      .toMatchObject([
        { name: 'a', owner: false, state: 'draining' },
        { name: 'b', owner: true, state: 'ready' },
      ])
    expect((await a.app.status()).reason).toContain("'a' drains")
    expect(await a.app.submit(a.add, { id: 'one' })).toMatchObject({ status: 'committed' })
    await expect(a.app.link.operations.drain('b', true)).rejects.toMatchObject({ code: 'node-alone' })
    await expect(a.app.link.operations.drain('c', false)).rejects.toMatchObject({ code: 'node-unknown' })
    await b.app.link.operations.drain('a', false)
    await expect.poll(async () => (await a.app.status()).reason).toBe(null)
  })

  it.each(['a queue in front', 'events'])('can become the owner again after each was drained and resumed, with %s', async (kind) => {
    const url = await createDatabase()
    const file = join(temporaryFolder(), 'queue.sqlite')
    const begun = async (nodeName: string): Promise<ReturnType<typeof countingApp>> => {
      const queue = sqliteQueue({ file })
      const events = kind === 'events' ? { events: { queue, topics: { counted: { partitions: 1 } } } } : {}
      const made = countingApp(url, { nodeName, queuePartitions: 1, queueLeaseTtlMs: 500, ...events })
      onTestFinished(() => made.app.stop())
      await made.app.start(kind === 'events' ? {} : { queue })
      return made
    }
    const all = [await begun('a'), await begun('b'), await begun('c')] as const
    const [{ app, add }] = all
    const owner = async (): Promise<string | undefined> => (await nodes(app)).find((each) => each.owner)?.name
    const drain = (name: string, draining: boolean): Promise<string> => codeOf(app.link.operations.drain(name, draining))
    const longer = { timeout: 15_000 }
    // In each round, drain the other two nodes, so that the remaining node becomes the owner. Each node owns home twice.
    for (const [place, next] of ['b', 'c', 'a', 'b', 'c'].entries()) {
      const others = ['a', 'b', 'c'].filter((name) => name !== next)
      for (const name of others) await expect.poll(() => drain(name, true), longer).toBe('nothing')
      await expect.poll(owner, longer).toBe(next)
      for (const name of others) await drain(name, false)
      expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed', result: { n: place + 1 } })
      await expect.poll(async () => (await all['abc'.indexOf(next)]?.app.status())?.counts.events, longer).toBe(0)
    }
  })

  it('keep their cached results when ownership is handed over', async () => {
    const url = await createDatabase()
    const [a, b] = [await startApp(countingApp(url, { nodeName: 'a' })), await startApp(countingApp(url, { nodeName: 'b' }))]
    for (let n = 0; n < 50; n++) await a.app.submit(a.add, { id: 'one' })
    await expect.poll(async () => (await nodes(a.app)).length).toBe(2)
    const queryAll = (): Promise<unknown[]> => Promise.all([a, b].map(({ app, count }) => app.query(count, { id: 'one' })))
    expect(await queryAll()).toEqual([50, 50])
    await a.app.link.operations.drain('a', true)
    await expect.poll(async () => (await nodes(b.app)).find(({ name }) => name === 'b')?.owner).toBe(true)
    // The former owner already knows the invalidations of its own batches. It does not need to read them from home, or to clear
    // its cache because there were many batches.
    await expect.poll(async () => (await nodes(b.app)).find(({ name }) => name === 'a')?.lag).toBeLessThan(10)
    expect(await queryAll()).toEqual([50, 50])
    for (const { app } of [a, b]) expect((await app.status()).cache).toMatchObject({ hits: 1, misses: 1 })
  })

  it('report a lag only if they have cached query results', async () => {
    const url = await createDatabase()
    const [owner, queried] = [await startApp(countingApp(url, { nodeName: 'a' })), await startApp(countingApp(url, { nodeName: 'b' }))]
    await startApp(countingApp(url, { nodeName: 'c' }))
    await owner.app.submit(owner.add, { id: 'one' })
    await queried.app.query(queried.count, { id: 'one' })
    await owner.app.submit(owner.add, { id: 'one' })
    const lags = async (): Promise<unknown> => Object.fromEntries((await nodes(owner.app)).map(({ name, lag }) => [name, lag]))
    await expect.poll(lags).toEqual({ a: 0, b: 1, c: 0 })
  })

  it('report in their status that they cannot reach the owner', async () => {
    const url = await createDatabase()
    await startApp(countingApp(url, { nodeName: 'a' }))
    const client = await connectClient(url)
    // Simulate that node 'a' has advertised an address at which nothing listens.
    await client.query(`
      create function astray() returns trigger language plpgsql as $$
      begin new.about := regexp_replace(new.about, '"port":\\d+', '"port":1'); return new; end $$;
      create trigger astray before update on headrace.headrace_node for each row when (new.name = 'a') execute function astray()`)
    await expect.poll(async () => (await client.query('select about from headrace.headrace_node')).rows[0].about).toContain('"port":1,')
    const { app } = await startApp(countingApp(url, { nodeName: 'b' }))
    await expect.poll(async () => (await app.status()).reason).toContain("cannot reach the node 'a'")
  })

  it('accept a linkHost that belongs to a forwarding machine, but refuse 0.0.0.0', async () => {
    const url = await createDatabase()
    // No machine has this address, so the node cannot listen on it. The address stands for another machine that forwards
    // connections to the node.
    await startApp(countingApp(url, { linkHost: '203.0.113.7' }))
    expect(() => countingApp(url, { linkHost: '0.0.0.0' })).toThrow('cannot connect to 0.0.0.0')
  })

  it('must have distinct names', async () => {
    const url = await createDatabase()
    await startApp(countingApp(url, { nodeName: 'a' }))
    await expect(countingApp(url, { nodeName: 'a' }).app.start()).rejects.toMatchObject({ code: 'node-name-taken' })
  })

  it('refuse to use the home of another app', async () => {
    const url = await createDatabase()
    await startApp(countingApp(url))
    const { add } = countingApp(url)
    await expect(defineApp({ name: 'other', commands: [add] }).start()).rejects.toMatchObject({ code: 'database-claimed' })
  })
})
