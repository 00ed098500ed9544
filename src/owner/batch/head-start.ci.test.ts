/** Tests batches that begin behind their predecessor's commit. A relay holds back the response to that commit. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { setTimeout } from 'node:timers/promises'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from '../../../test/support/tables.ts'
import { startRelay } from '../../../test/support/connections/postgres/relay.ts'
import { tableCatalog } from '../../databases/postgres/catalog/declared-tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, command, defineApp, table } from '../../entries/index.ts'

/** Once `hold` has been called, the responses to the next message that contains 'first' wait for `release` or `cut`. */
async function startHoldingRelay(targetUrl: string) {
  const target = new URL(targetUrl)
  const sockets: Socket[] = []
  let isArmed = false
  let held: { readonly server: Socket; readonly client: Socket; later: string } | null = null
  const listener = createServer({ noDelay: true }, (client) => {
    const server = connect({ host: target.hostname, port: Number(target.port), noDelay: true })
    sockets.push(client, server)
    for (const socket of [client, server]) socket.on('error', () => {}).on('close', () => [client.destroy(), server.destroy()])
    server.on('data', (chunk) => client.write(chunk))
    client.on('data', (chunk: Buffer) => {
      if (held?.client === client) held.later += chunk.toString('latin1')
      else if (isArmed && chunk.includes('first')) {
        isArmed = false
        held = { server: server.pause(), client, later: '' }
      }
      server.write(chunk)
    })
  })
  await once(listener.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => {
    listener.close()
    for (const socket of sockets) socket.destroy()
  })
  return {
    url: Object.assign(new URL(target), { port: (listener.address() as AddressInfo).port }).href,
    hold: () => (isArmed = true),
    /** What the app has sent on the held connection since then. Null until a response is held. */
    sentBehind: () => held?.later ?? null,
    release: () => held?.server.resume(),
    cut: () => held?.client.destroy(),
  }
}

const schema = `create table receipt (id serial primary key);
  create table counter_limit (id integer primary key);
  create table counter (id text primary key, n integer not null);
  insert into counter values ('a', 0);
  create table entry (name text primary key, n integer not null, mark integer check (mark <> 1), late integer references counter_limit deferrable initially deferred)`

async function start({ inventsIds = false, hasSecondDatabase = false, handlerTimeoutMs = 10_000 } = {}) {
  let relay!: Awaited<ReturnType<typeof startHoldingRelay>>
  const { handle, runExternal } = await openDatabase('postgres', schema, 'shop', async (url) => {
    relay = await startHoldingRelay(inventsIds ? (await startRelay(url, { inventsIds })).url : url)
    return relay.url
  })
  const runs: string[] = []
  let beforeFirstReturns = (): unknown => undefined
  const count = command('count', {
    input: z.object({ name: z.string(), mark: z.int().optional(), late: z.int().optional(), seen: z.array(z.int()).default([]) }),
    key: () => 'a',
    retries: 0,
    tables: {
      receipt: table<{ id: number }>(handle, 'receipt').key('id'),
      counter: table<{ id: string; n: number }>(handle, 'counter').key('id'),
      entry: table<{ name: string; n: number; mark: number | null; late: number | null }>(handle, 'entry').key('name'),
    },
    async run({ input: { name, mark = null, late = null, seen }, tables: { counter, entry, receipt } }) {
      runs.push(name)
      if (name === 'hangs') await new Promise(() => {})
      seen.push(1)
      const n = ((await counter.get('a'))?.n ?? 0) + seen.length
      if (name === 'numbered') await receipt.nextId()
      counter.update('a', { n })
      entry.insert({ name, n, mark, late })
      if (name === 'first') await beforeFirstReturns()
      return accept(n)
    },
  })
  const others = hasSecondDatabase ? [(await openDatabase('postgres', 'create table other (id integer)', 'other')).handle] : []
  const commands = [
    count,
    ...others.map((other) => command('other', { input: z.object({}), key: () => 'other', databases: { other }, run: () => accept() })),
  ]
  const app = await startForTest(defineApp({ name: 'shop', dataDir: temporaryFolder(), home: handle, handlerTimeoutMs, commands }))
  const submit = async (input: { name: string; mark?: number; late?: number }) => {
    const outcome = await app.submit(count, input, { id: input.name })
    return outcome.status === 'committed' ? outcome.result : outcome.status
  }
  await submit({ name: 'warm' })
  /** Submits a command, and a second one just before the first commits. Resolves when the commit's response is held. */
  async function overlap(first: { mark?: number; late?: number }, second = { name: 'second' }) {
    const results: Promise<unknown>[] = []
    beforeFirstReturns = () => {
      beforeFirstReturns = () => undefined
      results.push(submit(second))
    }
    relay.hold()
    // The loop allows a head start only for a short time, which a slow machine could miss.
    const now = vi.spyOn(performance, 'now').mockReturnValue(performance.now())
    onTestFinished(() => now.mockRestore())
    results.push(submit({ name: 'first', ...first }))
    await expect.poll(relay.sentBehind).not.toBe(null)
    await new Promise(setImmediate)
    now.mockRestore()
    return results
  }
  const entries = async () => (await runExternal("select name || ' ' || n as text from entry order by n")).map(({ text }) => text)
  return { app, relay, runs, submit, overlap, entries, runExternal }
}

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`the next batch${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  it('sends its reads behind the commit, and nothing else until the commit is confirmed', async () => {
    const { relay, runs, overlap, entries } = await start()
    const results = await overlap({})
    await expect.poll(relay.sentBehind).toContain('begin')
    await expect.poll(entries).toEqual(['warm 1', 'first 2'])
    expect(relay.sentBehind()).not.toContain('second')
    relay.release()
    expect(await Promise.all(results)).toEqual([2, 3])
    expect(runs).toEqual(['warm', 'first', 'second'])
  })

  it.each([
    { when: 'in a write', first: { mark: 1 } },
    { when: 'in COMMIT itself', first: { late: 1 } },
  ])('starts again with its original input if its predecessor fails $when', async ({ first }) => {
    const { relay, runs, overlap, entries } = await start()
    const results = await overlap(first)
    await expect.poll(relay.sentBehind).toContain('begin')
    relay.release()
    expect(await Promise.all(results)).toEqual([expect.stringMatching(/failed|rejected/), 2])
    expect([runs.slice(0, 3), runs.at(-1), await entries()]).toEqual([['warm', 'first', 'second'], 'second', ['warm 1', 'second 2']])
  })

  it('is applied once, and not blamed, if the response to the commit is lost', async () => {
    const { relay, overlap, entries } = await start()
    const results = await overlap({})
    await expect.poll(relay.sentBehind).toContain('begin')
    await expect.poll(entries).toContain('first 2')
    relay.cut()
    expect([await Promise.all(results), await entries()]).toEqual([
      [2, 3],
      ['warm 1', 'first 2', 'second 3'],
    ])
  })

  it('recognises an id of the committing batch', async () => {
    const { relay, overlap, entries } = await start()
    const results = await overlap({}, { name: 'first' })
    await expect.poll(relay.sentBehind).toContain('begin')
    relay.release()
    expect([await Promise.all(results), await entries()]).toEqual([
      [2, 2],
      ['warm 1', 'first 2'],
    ])
  })

  it('is not blamed for a schema that has changed during its head start', async () => {
    const { relay, overlap, runExternal } = await start()
    const results = await overlap({}, { name: 'numbered' })
    await expect.poll(relay.sentBehind).toContain('begin')
    await runExternal('alter sequence receipt_id_seq rename to receipt_numbers')
    relay.release()
    expect(await Promise.all(results)).toEqual([2, 3])
  })

  it('gives way to an operator', async () => {
    const { app, relay, runs, overlap } = await start()
    const described = vi.spyOn(tableCatalog, 'describe')
    onTestFinished(() => described.mockRestore())
    const results = await overlap({})
    await expect.poll(relay.sentBehind).toContain('begin')
    const dropped = app.deadLetters.drop(999).catch(() => 'not found')
    await new Promise(setImmediate)
    relay.release()
    await dropped
    expect(await Promise.all(results)).toEqual([2, 3])
    expect(runs).toEqual(['warm', 'first', 'second', 'second'])
    expect(described).not.toHaveBeenCalled()
  })

  it('runs a hanging handler once, and does not count the wait for the commit against it', async () => {
    const { relay, runs, overlap } = await start({ handlerTimeoutMs: 500 })
    const results = await overlap({}, { name: 'hangs' })
    let isSettled = false
    void results[1]?.then(() => (isSettled = true))
    await setTimeout(600)
    relay.release()
    await results[0]
    expect(isSettled).toBe(false)
    expect([await Promise.all(results), runs]).toEqual([
      [2, 'failed'],
      ['warm', 'first', 'hangs'],
    ])
  })

  it.each([
    { where: 'behind a proxy, which may not expect two transactions at once', options: { inventsIds: true } },
    { where: 'if the app has another database', options: { hasSecondDatabase: true } },
  ])('waits for the commit $where', async ({ options }) => {
    const { relay, runs, overlap, entries } = await start(options)
    const results = await overlap({})
    await expect.poll(entries).toContain('first 2')
    expect([relay.sentBehind(), runs]).toEqual(['', ['warm', 'first']])
    relay.release()
    expect(await Promise.all(results)).toEqual([2, 3])
  })
})
