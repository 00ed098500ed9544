/**
 * Tests the faults that nodes with a shared home must survive. Another node may stop responding, connect too early, or
 * not know that it has been replaced as the owner.
 */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { join } from 'node:path'
import type { Client } from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { onFinished, poll } from '../../test/support/concurrent.ts'
import { skipSuffix } from '../../test/crash/disk.ts'
import { codeOf, nextEvent, temporaryFolder } from '../../test/support/apps.ts'
import { refusingAddress } from '../../test/support/refusing-address.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { postgres } from '../databases/postgres/database.ts'
import type { NodeRow } from '../home/cluster-contract.ts'
import { accept, type AppOptions, command, defineApp } from '../entries/index.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import { sqliteQueue } from '../components/queue/sqlite/engine.ts'
import { pause } from '../std/async/backoff.ts'
import { freePort, serverMissing } from '../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../test/support/tcp-proxy.ts'
import { connectClient, countingApp, createDatabase, nodes, resets, startApp } from '../../test/support/cluster/harness.ts'
import { connectToPeer } from './peers.ts'
import { PeerChallenge } from './peer-challenge.ts'
import { useSteppedClock } from '../../test/support/stepped-clock.ts'

const missing = serverMissing('postgres')
/** Returns app options that put a command queue in front of the app. Each queue has its own SQLite file. */
const inFront = () => ({ queue: sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') }), queuePartitions: 1 })

/** Creates a PostgreSQL role with access to the app's tables, and returns a URL that connects as that role. */
async function as(role: string, url: string, client: Client): Promise<string> {
  await client.query(
    `create role ${role} login; grant usage on schema headrace to ${role}; grant all on all tables in schema public, headrace to ${role}; grant all on all sequences in schema public to ${role}`,
  )
  const own = new URL(url)
  own.username = role
  return own.href
}

interface HomeRow {
  readonly node: string
  readonly epoch: number
  readonly closed: boolean
}

const homeIn = async (client: Client): Promise<HomeRow> =>
  (await client.query<HomeRow>('select node, epoch::int, closed from headrace.headrace_home')).rows[0] as HomeRow

it.skipIf(missing !== null)('an app with a queue waits at startup while home has no free connection', async () => {
  const url = await createDatabase()
  const client = await connectClient(url)
  const few = await as('few', url, client)
  await client.query('alter role few connection limit 1')
  const starting = codeOf(startApp(countingApp(few, { nodeName: 'a', ...inFront() })))
  const more = setTimeout(() => void client.query('alter role few connection limit -1'), 1_000)
  onFinished(() => clearTimeout(more))
  expect(await starting).toBe('nothing')
})

it('stop() ends the startup wait for an unavailable database', async () => {
  const { app } = countingApp(`postgres://nobody@${refusingAddress}/none`, { databaseWaitMs: 3_600_000 })
  const start = codeOf(app.start())
  await app.stop()
  expect(await start).toBe('engine-unavailable')
})

it('stop() ends the startup wait for a database that accepts connections but never responds', async () => {
  const silent = createServer().listen(0, '127.0.0.1')
  onFinished(() => void silent.close())
  await once(silent, 'listening')
  const { app } = countingApp(`postgres://nobody@127.0.0.1:${(silent.address() as AddressInfo).port}/none`, { databaseWaitMs: 3_600_000 })
  const start = codeOf(app.start())
  await once(silent, 'connection')
  await app.stop()
  expect(await start).toBe('engine-unavailable')
})

it.skipIf(missing !== null)(
  `stop() ends the startup wait for a queue that does not respond${skipSuffix(missing)}`,
  { timeout: 30_000 },
  async () => {
    const direct = new URL(await newDatabase('postgres'))
    const proxy = await TcpProxy.to(Number(direct.port))
    onFinished(() => proxy.close())
    proxy.hold()
    direct.port = String(proxy.port)
    const silent = { queue: postgresQueue({ url: direct.href, timeoutMs: 120_000 }), queuePartitions: 1 }
    const { app } = countingApp(await createDatabase(), silent)
    const start = app.start().catch((error: unknown) => error)
    await poll(() => proxy.connections).toBeGreaterThan(0)
    await app.stop()
    expect(await start).toMatchObject({ code: 'engine-unavailable', message: expect.stringContaining('was asked to stop') })
  },
)

describe.skipIf(missing !== null)(`a node in a cluster${skipSuffix(missing)}`, { timeout: 30_000 }, () => {
  /**
   * Starts an owner named 'a', which the other nodes reach through a proxy. If `extra` is true, the owner runs a newer
   * version of the app, with one more command.
   */
  async function behindProxy(options: AppOptions = {}, extra = false) {
    const url = await createDatabase()
    const client = await connectClient(url)
    const aboutOf = async (name: string): Promise<{ readonly port: number; readonly sends: boolean }> =>
      JSON.parse((await client.query('select about from headrace.headrace_node where name = $1', [name])).rows[0].about)
    const owner = await startApp(countingApp(url, { ...options, nodeName: 'a' }, extra))
    const proxy = await TcpProxy.to((await aboutOf('a')).port)
    onFinished(() => proxy.close())
    await client.query(`
      create function through() returns trigger language plpgsql as $$
      begin new.about := regexp_replace(new.about, '"port":\\d+', '"port":${proxy.port}'); return new; end $$;
      create trigger through before update on headrace.headrace_node for each row when (new.name = 'a') execute function through()`)
    await poll(() => aboutOf('a')).toMatchObject({ port: proxy.port })
    return { url, client, owner, proxy, aboutOf }
  }

  it('switches from an unresponsive owner as soon as there is a new owner', async () => {
    const { url, proxy } = await behindProxy()
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    await app.submit(add, { id: 'one' })
    proxy.hold()
    const next = await startApp(countingApp(url, { nodeName: 'c' }))
    await poll(async () => (await nodes(next.app)).length).toBe(3)
    await next.app.link.operations.drain('a', true)
    // Retry the command, because node 'b' may have detected that the old owner is unreachable, and then refuses commands for a while.
    await poll(() => app.submit(add, { id: 'one' }, { id: 'x' })).toMatchObject({ status: 'committed', result: { n: 2 } })
  })

  it('reconnects to a live owner if the network silently drops the packets of its connection', async () => {
    const { url, client, proxy } = await behindProxy()
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    await app.submit(add, { id: 'one' })
    const heartbeatCount = async (): Promise<number> =>
      (await client.query("select beat::int from headrace.headrace_node where name = 'b'")).rows[0].beat
    const before = await heartbeatCount()
    proxy.forget()
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ result: { n: 2 } })
    // Measure the recovery time in heartbeats. A node writes at most five heartbeats per second, plus a few more while it reconnects.
    expect((await heartbeatCount()) - before).toBeLessThan(18)
  })

  it.concurrent('fails its calls and is not ready while it cannot reach a live owner', async () => {
    const { url, owner, proxy, aboutOf } = await behindProxy()
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    await app.submit(add, { id: 'one' })
    proxy.hold()
    await expect(app.submit(add, { id: 'one' }, { id: 'x' })).rejects.toMatchObject({ code: 'outcome-unknown' })
    await expect(app.submit(add, { id: 'one' })).rejects.toMatchObject({ code: 'not-ready' })
    expect((await app.status()).reason).toContain("cannot reach the node 'a'")
    // A command that the node has given up on may still reach the owner, so the node keeps reporting `sends`.
    await pause(500)
    expect(await aboutOf('b')).toMatchObject({ sends: true })
    proxy.heal()
    await poll(() => app.submit(add, { id: 'one' }, { id: 'x' })).toMatchObject({ result: { n: 2 } })
    await poll(async () => (await app.status()).reason).toBeNull()
    await poll(() => owner.app.link.outcome({ command: 'counter.add', tenant: 'default', id: 'y' })).toEqual({ state: 'unknown' })
  })

  it.concurrent('abandons its unresponsive connections to home once a new connection gets a response', { timeout: 45_000 }, async () => {
    const url = new URL(await createDatabase())
    const address = await TcpProxy.to(Number(url.port))
    onFinished(() => address.close())
    url.port = String(address.port)
    const { app, add, count } = await startApp(countingApp(url.href, { statementTimeoutMs: 60_000, queryTimeoutMs: 60_000 }))
    await Promise.all([app.submit(add, { id: 'one' }), ...['a', 'b', 'c'].map((id) => app.query(count, { id }))])
    address.forget()
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ result: { n: 2 } })
    expect(await app.query(count, { id: 'one' })).toBe(2)
  })

  it.concurrent('is not ready while it cannot reach the owner, even if it receives no commands', async () => {
    const { url, proxy } = await behindProxy()
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    await app.submit(add, { id: 'one' })
    proxy.hold()
    await poll(async () => (await app.status()).reason).toContain("cannot reach the node 'a'")
  })

  it.concurrent('does not report an id as unknown while another node may still be sending its command', async () => {
    const { url, owner, proxy, aboutOf } = await behindProxy()
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    await app.submit(add, { id: 'one' })
    const address = { command: 'counter.add', tenant: 'default', id: 'x' }
    const state = (): Promise<unknown> => owner.app.link.outcome(address)
    await poll(state).toEqual({ state: 'unknown' })
    proxy.hold()
    const waiting = app.submit(add, { id: 'one' }, { id: 'x' }).catch(() => null)
    await poll(() => aboutOf('b')).toMatchObject({ sends: true })
    await poll(state).toEqual({ state: 'pending' })
    const awaited = owner.app.link.awaitOutcome(address, AbortSignal.timeout(20_000))
    proxy.heal()
    await waiting
    await poll(() => app.submit(add, { id: 'one' }, { id: 'x' })).toMatchObject({ status: 'committed' })
    expect(await awaited).toMatchObject({ status: 'committed' })
    await poll(() => owner.app.link.outcome({ ...address, id: 'y' })).toEqual({ state: 'unknown' })
  })

  it.concurrent.each(['a', 'b'])(
    "fails a redrive sent to node '%s' with not-ready if the result of the redrive is unknown",
    async (nodeName) => {
      const url = await createDatabase()
      const client = await connectClient(url)
      const home = await TcpProxy.to(Number(new URL(url).port))
      onFinished(() => home.close())
      const proxiedUrl = new URL(url)
      proxiedUrl.port = String(home.port)
      const paying = (nodeName: string, at: string) => {
        const pay = command('pay', {
          input: z.object({}),
          key: () => 'k',
          databases: { counters: postgres('counters', { url: at }) },
          retries: 0,
          run: () => Promise.reject(new Error('not yet')),
        })
        return { app: defineApp({ name: 'paying', commands: [pay], nodeName }), pay }
      }
      const { app, pay } = await startApp(paying('a', proxiedUrl.href))
      const next = await startApp(paying('b', url))
      const { position } = await app.submit(pay, {})
      await client.query('begin; lock table headrace.headrace_dead_letter in share row exclusive mode')
      const redriven = codeOf((nodeName === 'a' ? app : next.app).deadLetters.redrive(position))
      await poll(
        async () =>
          (await client.query(`select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`)).rowCount,
      ).toBe(1)
      // The owner's redrive commits, but the owner never receives the database's response.
      home.hold('down')
      await client.query('commit')
      await poll(() => homeIn(client), { timeout: 10_000 }).toMatchObject({ node: 'b' })
      home.heal()
      home.drop()
      expect(await redriven).toBe('not-ready')
    },
  )

  it('returns the outcome of a command that it persisted in home before it handed over ownership', async () => {
    resets.may = false
    onFinished(() => {
      resets.may = true
    })
    const url = await createDatabase()
    const { app, reset } = await startApp(countingApp(url, { nodeName: 'a', retryBaseMs: 50, retryMaxMs: 50 }, true))
    const next = await startApp(countingApp(url, { nodeName: 'b', retryBaseMs: 50, retryMaxMs: 50 }, true))
    const result = app.submit(reset, {})
    await poll(async () => (await next.app.deadLetters.blockedKeys()).length).toBe(1)
    await poll(() => nodes(app)).toHaveLength(2)
    await app.link.operations.drain('a', true)
    await poll(() => nodes(app)).toMatchObject([{ owner: false }, { owner: true }])
    resets.may = true
    expect(await result).toMatchObject({ status: 'committed' })
  })

  it('refuses a peer that connects before the node has read the TLS key from home', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const port = await freePort()
    const { app } = countingApp(url, { linkPort: port })
    onFinished(() => app.stop())
    // This lock blocks the node's startup at the point where the node writes its row into `headrace_node`.
    await client.query('begin; lock table headrace.headrace_node in exclusive mode')
    const starting = app.start()
    const refusal = async (): Promise<string> => {
      const pass = { identity: 'headrace', psk: Buffer.alloc(32, 1) }
      const [error] = (await once(connectToPeer({ host: '127.0.0.1', port }, pass), 'error')) as [NodeJS.ErrnoException]
      return String(error.code)
    }
    let refused = await refusal()
    while (refused === 'ECONNREFUSED') refused = await refusal()
    await client.query('commit')
    await starting
    expect(refused).toMatch(/ALERT_HANDSHAKE_FAILURE$/)
  })

  it('requests ownership only once it is able to serve home', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const queue = new URL(await newDatabase('postgres'))
    const shared = () => ({ queue: postgresQueue({ url: queue.href }), queuePartitions: 1 })
    const old = await startApp(countingApp(url, { nodeName: 'a', ...shared() }))
    const proxy = await TcpProxy.to(Number(queue.port))
    onFinished(() => proxy.close())
    queue.port = String(proxy.port)
    proxy.cut()
    const ineligibleNotice = nextEvent('headrace:notice', ({ message }) => message.includes('cannot become the owner'))
    // Node 'b' runs a newer version of the app, with one more command.
    const newer = await startApp(countingApp(url, { nodeName: 'b', ...shared() }, true))
    const result = newer.app.submit(newer.reset, {})
    await ineligibleNotice
    expect(await old.app.submit(old.add, { id: 'one' })).toMatchObject({ status: 'committed' })
    expect(await homeIn(client)).toEqual({ node: 'a', epoch: 1, closed: false })
    proxy.heal()
    expect(await result).toMatchObject({ status: 'committed' })
    expect(await homeIn(client)).toEqual({ node: 'b', epoch: 2, closed: false })
  })

  it('lets the lookup of an unknown id wait while home is briefly unavailable', async () => {
    const url = new URL(await createDatabase())
    const proxy = await TcpProxy.to(Number(url.port))
    onFinished(() => proxy.close())
    url.port = String(proxy.port)
    const { app, add } = await startApp(countingApp(url.href, { nodeName: 'a' }))
    proxy.cut()
    // Wait until the node can no longer be certain that it is still the owner.
    await pause(3_000)
    const lookup = codeOf(app.link.outcome({ command: add.name, tenant: 'default', id: 'new' }))
    await pause(500)
    proxy.heal()
    expect(await lookup).toBe('nothing')
  })

  it('applies commands as the new owner while the queue for their events is unavailable', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const queue = new URL(await newDatabase('postgres'))
    const proxy = await TcpProxy.to(Number(queue.port))
    onFinished(() => proxy.close())
    queue.port = String(proxy.port)
    const events = () => ({ queue: postgresQueue({ url: queue.href }), topics: { counted: {} } })
    const { app, add } = await startApp(countingApp(url, { nodeName: 'a', events: events() }))
    await startApp(countingApp(url, { nodeName: 'b', events: events() }))
    proxy.cut()
    await client.query('update headrace.headrace_home set epoch = epoch + 1')
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
  })

  it('preserves the order of commands that the owner does not know yet and later commands with the same key', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    await startApp(countingApp(url, { nodeName: 'a', ...inFront() }))
    const closed = inFront()
    await closed.queue.close()
    // Node 'b' has a closed queue, so it never requests ownership. It waits for another node that knows the new command.
    const { app, reset, add } = await startApp(countingApp(url, { nodeName: 'b', ...closed }, true))
    const sent: Promise<unknown>[] = []
    const send = (): void => {
      const id = String(sent.length)
      sent.push(sent.length % 2 === 0 ? app.submit(reset, {}, { id }) : app.submit(add, { id: 'reset' }, { id }))
    }
    for (let n = 0; n < 4; n++) send()
    const sending = setInterval(send, 2)
    onFinished(() => clearInterval(sending))
    // Commands with other keys are not blocked.
    expect(await app.submit(add, { id: 'one' }, { id: '-1' })).toMatchObject({ status: 'committed' })
    await startApp(countingApp(url, { nodeName: 'c', ...inFront() }, true))
    await sent[0]
    clearInterval(sending)
    await Promise.all(sent)
    const { rows } = await client.query<{ id: string }>('select id from step order by n')
    expect(rows.map(({ id }) => Number(id))).toEqual([-1, ...sent.keys()])
  })

  it('refuses a command that only it knows if it stays unable to serve home, and still forwards other commands', async () => {
    useSteppedClock()
    const url = await createDatabase()
    await startApp(countingApp(url, { nodeName: 'a', ...inFront() }))
    const closed = inFront()
    await closed.queue.close()
    const { app, reset, add } = await startApp(countingApp(url, { nodeName: 'b', ...closed }, true))
    expect(await codeOf(app.submit(reset, {}))).toBe('not-ready')
    const since = performance.now()
    const next = codeOf(app.submit(reset, {})).then((code) => ({ code, waitedMs: performance.now() - since }))
    expect(await app.submit(add, { id: 'reset' })).toMatchObject({ status: 'committed' })
    const { code, waitedMs } = await next
    expect(code).toBe('not-ready')
    expect(waitedMs).toBeLessThan(3_000)
  })

  it('preserves the order of unanswered commands when an owner with an older app replaces a newer owner', async () => {
    const { url, client, proxy } = await behindProxy(inFront(), true)
    const old = await startApp(countingApp(url, { nodeName: 'b', ...inFront() }))
    const closed = inFront()
    await closed.queue.close()
    // Node 'c' has a closed queue, so it cannot serve home. It waits for another node that knows the new command.
    const { app, reset, add } = await startApp(countingApp(url, { nodeName: 'c', ...closed }, true))
    await app.submit(add, { id: 'one' }, { id: '-1' })
    proxy.hold()
    const sent = [0, 1, 2, 3].map((n) =>
      n % 2 === 0 ? app.submit(reset, {}, { id: String(n) }) : app.submit(add, { id: 'reset' }, { id: String(n) }),
    )
    await old.app.link.operations.drain('a', true)
    await poll(() => homeIn(client), { timeout: 10_000 }).toMatchObject({ node: 'b', closed: false })
    expect(await app.submit(add, { id: 'one' }, { id: '-2' })).toMatchObject({ status: 'committed' })
    await startApp(countingApp(url, { nodeName: 'd', ...inFront() }, true))
    await Promise.all(sent)
    const { rows } = await client.query<{ id: string }>('select id from step order by n')
    expect(rows.map(({ id }) => Number(id))).toEqual([-1, -2, 0, 1, 2, 3])
  })

  it('preserves the order of commands that arrive while a node with an older app briefly owns home', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const owned = (node: string): Promise<void> =>
      poll(() => homeIn(client), { timeout: 10_000, interval: 5 }).toMatchObject({ node, closed: false })
    await startApp(countingApp(url, { nodeName: 'b' }))
    // Node 'a' starts as a standby. Home is then handed over to 'a', because 'a' runs the newer version of the app.
    const { app, reset, add } = await startApp(countingApp(url, { nodeName: 'a' }, true))
    await owned('a')
    const sent: Promise<unknown>[] = []
    const sending = setInterval(() => {
      for (const id of [sent.length, sent.length + 1].map(String))
        sent.push(Number(id) % 2 === 0 ? app.submit(reset, {}, { id }) : app.submit(add, { id: 'reset' }, { id }))
    }, 1)
    onFinished(() => clearInterval(sending))
    await client.query(`update headrace.headrace_home set successor = 'b'`)
    await owned('b')
    await owned('a')
    clearInterval(sending)
    await Promise.all(sent)
    const { rows } = await client.query<{ id: string }>('select id from step order by n')
    expect(rows.map(({ id }) => Number(id))).toEqual([...sent.keys()])
  })

  it('remains the owner while it drains if no other node can serve home', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const { app, add } = await startApp(countingApp(url, { nodeName: 'a', ...inFront() }))
    const closed = inFront()
    await closed.queue.close()
    await startApp(countingApp(url, { nodeName: 'b', ...closed }))
    await poll(async () => (await nodes(app)).length).toBe(2)
    await app.link.operations.drain('a', true)
    await poll(async () => (await homeIn(client)).epoch).toBeGreaterThan(1)
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    const { node, epoch } = await homeIn(client)
    expect(node).toBe('a')
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    expect(await homeIn(client)).toEqual({ node, epoch, closed: false })
  })

  it('takes over from an owner that is alive but cannot serve home', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    await startApp(countingApp(await as('unfit', url, client), { nodeName: 'a' }))
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    // Raise the epoch, so that the owner is fenced. Also revoke a privilege that the owner needs to open home again.
    await client.query(`revoke select on headrace.headrace_event from unfit; update headrace.headrace_home set epoch = epoch + 1`)
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed', result: { n: 2 } })
    expect(await homeIn(client)).toMatchObject({ node: 'b' })
  })

  it('writes heartbeats while it opens home at startup, and becomes a standby if another node takes over', async () => {
    const url = await createDatabase()
    const [client, slow] = [await connectClient(url), await connectClient(url)]
    await (await startApp(countingApp(url, { nodeName: 'a' }))).app.stop()
    // Insert a command as if a crash had left it in home. The owner marks such a command as a suspect before running it, and that
    // write checks whether the node still owns home.
    const entry = { position: 1, id: 'left', key: 'one', command: 'counter.add', tenant: 'default', caller: '', input: '{"id":"one"}' }
    const counts = { digest: '', acceptedAt: 1, attempts: 0, kills: 0, suspect: false }
    await client.query(`insert into headrace.headrace_command values (1, 'left', '"one"', false, '', 1, $1)`, [
      JSON.stringify({ ...entry, ...counts }),
    ])
    await client.query('update headrace.headrace_home set closed = false, position = 1')
    await slow.query('begin; lock table headrace.headrace_blocked_key in access exclusive mode')
    const made = countingApp(url, { nodeName: 'a' })
    const starting = startApp(made)
    await poll(async () => (await homeIn(client)).epoch).toBe(2)
    const readHeartbeat = async (): Promise<number> => Number((await client.query('select beat from headrace.headrace_node')).rows[0].beat)
    const seen = await readHeartbeat()
    await poll(readHeartbeat).toBeGreaterThan(seen + 1)
    await client.query(`update headrace.headrace_home set node = 'gone', owner = 'gone', newer_owner = 'gone', epoch = epoch + 1`)
    await slow.query('commit')
    await starting
    expect(await made.app.submit(made.add, { id: 'one' })).toMatchObject({ status: 'committed', result: { n: 2 } })
  })

  it('neither takes over home nor accepts connections from other nodes once it is stopping', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const [begun, end] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const slow = command('slow', {
      input: z.object({}),
      key: () => 'slow',
      databases: { counters: postgres('counters', { url }) },
      timeoutMs: 60_000,
      run: async () => {
        begun.resolve()
        await end.promise
        return accept()
      },
    })
    const { app } = await startApp({ app: defineApp({ name: 'counting', commands: [slow] }) })
    const result = codeOf(app.submit(slow, {}))
    await begun.promise
    const lost = nextEvent('headrace:notice', ({ message }) => message.includes('no longer applies commands'))
    const own = async (): Promise<NodeRow & { readonly secret: string }> => {
      const text = 'select name, beat::int, about::json, secret from headrace.headrace_node, headrace.headrace_home where name <> $1'
      return (await client.query(text, ['late'])).rows[0]
    }
    const readHeartbeat = async (): Promise<number> => (await own()).beat
    const proofs = new PeerChallenge()
    await client.query(
      `insert into headrace.headrace_node (name, life, joined, beat, beat_at, draining, about) values ('late', 'late', 2, 1, now(), true, $1)`,
      [JSON.stringify({ ...(await own()).about, ...proofs.nodeInfoFields })],
    )
    await poll(async () => proofs.isProven(await own())).toBe(true)
    const owner = await own()
    proofs.observe({ nodes: [owner], secret: owner.secret })
    const stopping = app.stop()
    const late = connectToPeer(owner.about, proofs.credentialsFor(owner) ?? expect.unreachable()).resume()
    await once(late, 'secureConnect')
    await new Promise((resolve) => late.on('error', () => {}).on('close', resolve))
    await client.query(`update headrace.headrace_home set node = 'gone', owner = 'gone', newer_owner = 'gone', epoch = epoch + 1`)
    await lost
    const seen = await readHeartbeat()
    await poll(readHeartbeat).toBeGreaterThan(seen + 2)
    end.resolve()
    await stopping
    expect(await result).toBe('storage-failed')
    expect(await homeIn(client)).toMatchObject({ node: 'gone' })
  })

  it('takes over only after it has reported itself eligible, because other nodes would otherwise replace it', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const old = await startApp(countingApp(url, { nodeName: 'a', ...inFront() }))
    const closed = inFront()
    await closed.queue.close()
    await startApp(countingApp(url, { nodeName: 'b', ...closed }))
    await client.query(`
      create table taken (about text);
      create function note() returns trigger language plpgsql as $$
      begin insert into taken select about from headrace.headrace_node where name = new.node; return null; end $$;
      create trigger note after update on headrace.headrace_home for each row when (new.owner <> old.owner) execute function note()`)
    // Node 'b' can never serve home. Once 'b' is the only node, it tries to take over repeatedly.
    await old.app.stop()
    const taken = async (): Promise<string[]> =>
      (await client.query<{ about: string }>('select about from taken')).rows.map(({ about }) => about)
    await poll(async () => (await taken()).length, { timeout: 10_000 }).toBeGreaterThan(1)
    expect((await taken()).filter((about) => !about.includes('"fit":true'))).toEqual([])
  })

  it('returns to standby if it cannot get a connection to open home', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    await startApp(countingApp(url, { nodeName: 'a' }))
    const proxiedUrl = new URL(url)
    const port = Number(proxiedUrl.port)
    const gate = createServer((near) => {
      const far = connect(port, '127.0.0.1')
      near.pipe(far).pipe(near)
      for (const socket of [near, far]) socket.on('error', () => {})
    }).listen(await freePort(), '127.0.0.1')
    await once(gate, 'listening')
    proxiedUrl.port = String((gate.address() as AddressInfo).port)
    const { app, add } = await startApp(countingApp(proxiedUrl.href, { nodeName: 'b', databaseWaitMs: 600_000 }))
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    // The proxy refuses new connections from here on, but keeps the existing connections open.
    gate.close()
    await client.query(`update headrace.headrace_home set successor = 'b'`)
    await poll(async () => (await homeIn(client)).closed).toBe(true)
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed', result: { n: 2 } })
    expect(await homeIn(client)).toMatchObject({ node: 'a' })
  })

  it('reports itself ineligible for a while if it was the successor but another node took over first', async () => {
    const url = await createDatabase()
    await (await startApp(countingApp(url))).app.stop()
    const [client, other] = [await connectClient(url), await connectClient(url)]
    await client.query(`update headrace.headrace_home set successor = 'gone'`)
    await startApp(countingApp(url, { nodeName: 'b' }))
    await client.query(
      `begin; update headrace.headrace_home set successor = 'b'; commit; begin; select 1 from headrace.headrace_home for update`,
    )
    const waiting = 'select 1 from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'
    await poll(async () => (await client.query(waiting)).rows).toHaveLength(1)
    await client.query('update headrace.headrace_home set epoch = epoch + 1; commit')
    const about = async (): Promise<string> =>
      (await other.query(`select about from headrace.headrace_node where name = 'b'`)).rows[0].about
    await poll(about, { interval: 10 }).toContain('"fit":false')
  })

  it('remains the owner if a late heartbeat response shows the state from before its takeover', async () => {
    const url = await createDatabase()
    await (await startApp(countingApp(url))).app.stop()
    const [home, heartbeatClient] = [await connectClient(url), await connectClient(url)]
    const waiting = 'select 1 from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'
    await home.query(`update headrace.headrace_home set successor = 'gone'`)
    const { app, add } = await startApp(countingApp(url, { nodeName: 'b' }))
    await home.query('begin; select 1 from headrace.headrace_home for update')
    await poll(async () => (await home.query(waiting)).rows).toHaveLength(1)
    // Block a heartbeat, so that it is sent before this node owns home and is answered afterwards.
    await heartbeatClient.query('begin; select 1 from headrace.headrace_node for update')
    await poll(async () => (await heartbeatClient.query(waiting)).rows).toHaveLength(1)
    await home.query('commit')
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    await heartbeatClient.query('commit')
    const readHeartbeat = async (): Promise<number> =>
      Number((await heartbeatClient.query('select beat from headrace.headrace_node')).rows[0].beat)
    const seen = await readHeartbeat()
    await poll(readHeartbeat).toBeGreaterThan(seen + 2)
    expect((await home.query('select node, epoch::int from headrace.headrace_home')).rows).toEqual([{ node: 'b', epoch: 2 }])
  })
})
