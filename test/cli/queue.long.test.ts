import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import amqp from 'amqplib'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { QueueEngine } from '../../src/components/queue/contract.ts'
import { postgresQueue } from '../../src/entries/postgres.ts'
import { rabbitmqQueue } from '../../src/entries/rabbitmq.ts'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { createQueue, type Queue, type RunOptions, Unprocessable } from '../../src/components/queue/index.ts'
import { declareOldQueues } from '../support/queue/rabbitmq-fixture.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { newDatabase, newVirtualHost, roleWithPassword } from '../support/shared-servers.ts'
import { withAccount, onPostgres, withUnresponsiveServer } from './databases.ts'
import { type CliResult, headrace, onlyDocument, spawnHeadrace, temporaryFolder } from './headrace.ts'

const missing = serverMissing('postgres') ?? serverMissing('rabbitmq')

type Row = Readonly<Record<string, unknown>> & { readonly group: string; readonly partition?: number; readonly depth: number }

describe.skipIf(missing !== null)(`headrace queue${missing === null ? '' : ` (${missing})`}`, () => {
  const folder = temporaryFolder()
  const file = join(folder.path, 'queue.sqlite')
  let databaseUrl: string
  let rabbitUrl: string

  beforeAll(async () => {
    ;[databaseUrl, rabbitUrl] = await Promise.all([newDatabase('postgres'), newVirtualHost()])
  })
  afterAll(() => folder.drop())

  const run = (args: readonly string[], url: string): Promise<CliResult> => headrace(['queue', ...args, '--url', url])
  const documents = <T = Row>({ code, stdout, stderr }: CliResult): T[] => {
    expect(code, stderr).toBe(0)
    return stdout
      .split('\n')
      .slice(0, -1)
      .map((line) => JSON.parse(line) as T)
  }

  const engines: Record<string, { url(): string; open(): QueueEngine }> = {
    'a SQLite file': { url: () => `sqlite:${file}`, open: () => sqliteQueue({ file }) },
    'PostgreSQL': { url: () => databaseUrl, open: () => postgresQueue({ url: databaseUrl }) },
    'RabbitMQ': { url: () => rabbitUrl, open: () => rabbitmqQueue({ url: rabbitUrl }) },
  }

  const withQueue = async (open: () => QueueEngine, test: (queue: Queue) => Promise<void>): Promise<void> => {
    const queue = createQueue({ engine: open(), onError: () => {} })
    try {
      await test(queue)
    } finally {
      await queue.close()
    }
  }

  /** Consumes `count` messages. A message becomes a dead letter if `kills` returns true for its id. */
  const consume = async (queue: Queue, group: string, count: number, kills: (id: string) => boolean): Promise<void> => {
    let rest = count
    let done = (): void => {}
    const ended = new Promise<void>((resolve) => {
      done = resolve
    })
    const consumption = await queue.consumer.run(
      'orders',
      ({ id }) => {
        rest -= 1
        if (rest === 0) setImmediate(done)
        if (kills(id)) throw new Unprocessable(`no address for ${id}`)
      },
      { group, concurrency: 1 } satisfies RunOptions,
    )
    await ended
    await consumption.close()
  }

  it('stops --watch when its standard output is closed', async () => {
    const watched = join(folder.path, 'watched.sqlite')
    await withQueue(
      () => sqliteQueue({ file: watched }),
      async (queue) => void (await queue.declare('orders', { groups: ['billing'] })),
    )
    const running = spawnHeadrace(['queue', 'ls', '--watch', '--interval', '100ms', '--url', `sqlite:${watched}`])
    await running.line(/billing/)
    running.child.stdout?.destroy()
    expect(await running.ended).toMatchObject({ code: 0 })
  })

  it('finds the dead letters of one partition even if dead letters of other partitions come first', () => {
    const own = join(folder.path, 'dead.sqlite')
    return withQueue(
      () => sqliteQueue({ file: own }),
      async (queue) => {
        await queue.declare('orders', { partitions: 1, groups: ['mail'] })
        for (const id of ['a', 'b', 'c']) await queue.producer.publish('orders', 0, { id })
        await consume(queue, 'mail', 3, () => true)
        for (const id of ['d', 'e']) await queue.producer.publish('orders', 0, { id, key: 'k' })
        await consume(queue, 'mail', 2, () => true)
        const { stdout } = await run(['peek', 'orders', '--group', 'mail', '--dead', '--partition', '0', '--limit', '1'], own)
        expect(stdout).toMatch(/ k +d .*Showing the first 1\. Continue/s)
      },
    )
  })

  for (const [name, { url, open }] of Object.entries(engines)) {
    it(`lists, peeks, redrives in order and purges on ${name}`, ({ expect }) =>
      withQueue(open, async (queue) => {
        await queue.declare('orders', { partitions: 4, groups: ['billing', 'mail'] })
        const ids = Array.from({ length: 20 }, (_, index) => `order-${index}`)
        for (const [index, id] of ids.entries()) {
          await queue.producer.publish(
            'orders',
            { index, note: 'a\u001b[31mb' },
            { id, key: index % 2 === 0 ? 'even' : `odd-${index}`, track: id === 'order-8' },
          )
          // `peek` merges the partitions by milliseconds, so the first message needs a millisecond of its own.
          if (index === 0) await setTimeout(2)
        }
        const failingIds = ['order-4', 'order-8', 'order-12']
        await consume(queue, 'mail', 20, (id) => failingIds.includes(id))
        const groups = ['--group', 'billing', '--group', 'mail']
        const all = async (...args: readonly string[]): Promise<Row[]> =>
          documents(await run(['ls', 'orders', ...groups, '--interval', '0', '--json', ...args], url()))

        expect(await all()).toMatchObject([
          { topic: 'orders', group: 'billing', partitions: 4, depth: 20, dead: 0, leased: 0 },
          { topic: 'orders', group: 'mail', partitions: 4, depth: 0, dead: 3, oldestAgeMs: null },
        ])
        const rows = await all('--partitions')
        expect(rows.map(({ group, partition }) => `${group} ${partition}`)).toEqual(
          ['billing', 'mail'].flatMap((group) => [0, 1, 2, 3, -1, -2, -3].map((partition) => `${group} ${partition}`)),
        )
        expect(rows.reduce((sum, { depth }) => sum + depth, 0)).toBe(20)
        for (const { depth, oldestAgeMs } of rows) expect(typeof oldestAgeMs).toBe(depth > 0 && name !== 'RabbitMQ' ? 'number' : 'object')
        const person = await run(['ls', 'orders', ...groups, '--interval', '50ms'], url())
        const age = name === 'RabbitMQ' ? '–' : '\\d'
        expect(person.stdout).toMatch(new RegExp(`orders +billing +20 +0 +0 +${age}.* 0/4 +no consumer\\n`))
        expect(person.stdout).toMatch(/\n +mail +0 +0 +3 +– /)
        expect(person.stdout).toMatch(name === 'RabbitMQ' ? /growth\/s/ : /in\/s +out\/s/)

        if (name === 'RabbitMQ') {
          const peekResult = await run(['peek', 'orders', '--group', 'billing'], url())
          expect([peekResult.code, peekResult.stdout, peekResult.stderr]).toEqual([
            1,
            '',
            expect.stringContaining('20 messages not yet delivered; no consumer'),
          ])
        } else {
          const waiting = documents<{ id: string; body: string }>(
            await run(['peek', 'orders', '--group', 'billing', '--limit', '100', '--json'], url()),
          )
          expect(waiting.map(({ id }) => id).sort()).toEqual([...ids].sort())
          expect(waiting.map(({ id }) => id).filter((id) => Number(id.slice(6)) % 2 === 0)).toEqual(
            ids.filter((_, index) => index % 2 === 0),
          )
          expect(JSON.parse(waiting[0]?.body ?? '')).toEqual({ index: 0, note: 'a\u001b[31mb' })
          const peeked = await run(['peek', 'orders', '--group', 'billing', '--limit', '2'], url())
          expect(peeked.stdout).toMatch(/even +order-0 .*"index":0/)
          expect(peeked.stdout).not.toContain('\u001b')
        }
        expect((await all())[0]).toMatchObject({ depth: 20 })

        const deadLetters = documents<{ letter: string; message: { id: string }; reason: object }>(
          await run(['peek', 'orders', '--group', 'mail', '--dead', '--json'], url()),
        )
        expect(deadLetters.map(({ message }) => message.id)).toEqual(failingIds)
        expect(deadLetters[0]?.reason).toEqual({ code: 'unprocessable', message: 'no address for order-4', attempts: 1 })
        const page = await run(['peek', 'orders', '--group', 'mail', '--dead', '--limit', '1'], url())
        expect(page.stdout).toContain(`Continue with --after ${deadLetters[0]?.letter}.`)
        const rest = await run(['peek', 'orders', '--group', 'mail', '--dead', '--after', deadLetters[0]?.letter ?? '', '--json'], url())
        expect(documents<{ letter: string }>(rest).map(({ letter: deadLetterId }) => deadLetterId)).toEqual(
          deadLetters.slice(1).map(({ letter: deadLetterId }) => deadLetterId),
        )

        const deadLetterIdOf = (id: string): string => deadLetters.find(({ message }) => message.id === id)?.letter as string
        expect((await run(['redrive', 'orders', '--group', 'mail'], url())).code).toBe(2)
        const deadPeekResult = await run(['peek', 'orders', '--group', 'mail', '--dead'], url())
        const hint = /headrace queue (redrive .*)/.exec(deadPeekResult.stdout)?.[1]
        // The suggested command hides the password in the URL.
        const place = name === 'RabbitMQ' ? `'${url().replace(':guest@', ':…@')}'` : url()
        expect(hint).toBe(`redrive orders --id ${deadLetterIdOf('order-4')} --group mail --url ${place}`)
        const state = async () => (await (await queue.topic('orders')).status('order-8', { group: 'mail' })).state
        await expect.poll(state).toBe('dead')
        const one = await run(['redrive', 'orders', '--group', 'mail', '--id', deadLetterIdOf('order-8'), '--json'], url())
        expect(documents(one)).toEqual([{ topic: 'orders', group: 'mail', redriven: 1, dead: 2 }])
        expect(await state()).toBe('open')
        const none = await run(['redrive', 'orders', '--group', 'mail', '--id', deadLetterIdOf('order-8'), '--json'], url())
        expect([none.code, onlyDocument(none)]).toEqual([1, { topic: 'orders', group: 'mail', redriven: 0, dead: 2 }])
        expect((await run(['redrive', 'orders', '--group', 'mail', '--all'], url())).stdout).toContain('Redriven: 2 dead letters')
        await consume(queue, 'mail', 3, () => true)
        const back = documents<{ letter: string; message: { id: string; redriven: number } }>(
          await run(['peek', 'orders', '--group', 'mail', '--dead', '--json'], url()),
        )
        expect(back.map(({ message: { id, redriven } }) => [id, redriven])).toEqual([
          ['order-8', 1],
          ['order-4', 1],
          ['order-12', 1],
        ])

        expect((await run(['purge', 'orders', '--group', 'mail', '--dead'], url())).code).toBe(2)
        const dropped = await run(['purge', 'orders', '--group', 'mail', '--dead', '--id', back[0]?.letter ?? '', '--yes', '--json'], url())
        expect(documents(dropped)).toEqual([{ topic: 'orders', group: 'mail', dropped: 1, dead: 2 }])
        expect((await run(['purge', 'orders', '--group', 'mail', '--dead', '--yes'], url())).stdout).toBe(
          'Dropped 2 dead letters of mail of orders.\n',
        )

        const refused = await run(['purge', 'orders', '--group', 'billing'], url())
        expect([refused.code, refused.stderr]).toEqual([
          2,
          expect.stringContaining('Purge 20 messages that are waiting for billing of orders'),
        ])
        expect((await all())[0]).toMatchObject({ depth: 20 })
        const purged = await run(['purge', 'orders', '--group', 'billing', '--yes', '--json'], url())
        expect(documents(purged)).toEqual([{ topic: 'orders', group: 'billing', purged: 20, left: 0, delayed: 0, dead: 0 }])
        expect(await all()).toMatchObject([
          { group: 'billing', depth: 0, dead: 0 },
          { group: 'mail', depth: 0, dead: 0 },
        ])
      }))
  }

  for (const [name, { url, open }] of Object.entries(engines).filter(([each]) => each !== 'RabbitMQ')) {
    it(`pauses and resumes a group on ${name} that another process consumes, and reports message rates`, () =>
      withQueue(open, async (queue) => {
        await queue.declare('steady', { partitions: 2, groups: ['slow', 'fast'] })
        await queue.declare('another', { partitions: 1 })
        let handled = 0
        let wake = (): void => {}
        const more = (): Promise<void> =>
          new Promise((resolve) => {
            wake = resolve
          })
        await queue.consumer.run(
          'steady',
          () => {
            handled += 1
            wake()
          },
          { group: 'fast' },
        )
        const publish = (id: number) => queue.producer.publish('steady', { id }, { key: String(id) })
        const first = more()
        await publish(0)
        await first

        const stop = new AbortController()
        const publishing = (async () => {
          for (let id = 1; !stop.signal.aborted; id++) await Promise.all([publish(id), setTimeout(5)])
        })()
        // A busy machine may publish or handle nothing during one interval, so measure until both have happened.
        let rows: Record<string, number>[] = []
        const lowestRate = async (): Promise<number> => {
          rows = documents<Record<string, number>>(await run(['ls', 'steady', '--interval', '500ms', '--json'], url()))
          return Math.min(rows[0]?.['outPerSecond'] ?? 0, ...rows.map(({ inPerSecond = 0 }) => inPerSecond))
        }
        await expect
          .poll(lowestRate)
          .toBeGreaterThan(1)
          .finally(() => stop.abort())
        await publishing
        expect(rows).toMatchObject([
          { group: 'fast', paused: false, leased: 2 },
          { group: 'slow', paused: false, leased: 0, outPerSecond: 0 },
        ])
        expect(rows[1]?.['growthPerSecond']).toBe(rows[1]?.['inPerSecond'])

        expect(documents(await run(['pause', 'steady', '--group', 'fast', '--json'], url()))).toEqual([
          { topic: 'steady', group: 'fast', paused: true, was: false },
        ])
        const person = await run(['ls', 'steady', '--group', 'fast', '--interval', '0'], url())
        expect(person.stdout).toMatch(/fast .* 2\/2 +paused\n/)
        const before = handled
        await publish(-1)
        expect((await run(['pause', 'steady', '--group', 'fast'], url())).stdout).toContain('already paused')
        expect(handled).toBe(before)
        const next = more()
        expect((await run(['resume', 'steady', '--group', 'fast'], url())).code).toBe(0)
        await next
        expect((await run(['ls', '--interval', '0'], url())).stdout).toMatch(/another +default[\s\S]*steady +fast/)
      }))
  }

  it('shows, reschedules and cancels delayed messages', () =>
    withQueue(
      () => sqliteQueue({ file }),
      async (queue) => {
        await queue.declare('later')
        for (const id of ['a', 'b']) await queue.producer.publish('later', id, { id, delay: 60_000 })
        expect((await run(['delay', 'later', '--id', 'b', '--for', '10s'], file)).code).toBe(0)
        expect((await run(['delay', 'later', '--id', 'c', '--for', '10s'], file)).code).toBe(1)
        const delayed = documents<{ id: string }>(await run(['peek', 'later', '--delayed', '--json'], file))
        expect(delayed.map(({ id }) => id)).toEqual(['b', 'a'])
        expect((await run(['peek', 'later', '--delayed'], file)).stdout).toMatch(/due in[\s\S]* b /)
        expect(documents(await run(['cancel', 'later', '--id', 'a', '--id', 'b', '--json'], file))).toEqual([
          { topic: 'later', cancelled: 2 },
        ])
        expect((await run(['cancel', 'later', '--id', 'a'], file)).code).toBe(1)
      },
    ))

  it('publishes a message, waits for its result, and reports its status', () =>
    withQueue(
      () => sqliteQueue({ file }),
      async (queue) => {
        await queue.declare('sums', { partitions: 2 })
        const publish = (message: string, ...args: readonly string[]): Promise<CliResult> =>
          run(['publish', 'sums', message, ...args], file)
        expect((await publish('{')).code).toBe(2)
        expect(await publish('[1]', '--key', 'k', '--priority', 'high')).toMatchObject({
          code: 2,
          stderr: expect.stringContaining('no priority'),
        })
        expect((await publish('[1]', '--priority', 'high', '--id', 'first')).stdout).toBe('Published first to sums.\n')
        expect((await publish('[1]', '--priority', 'high', '--id', 'first')).stdout).toBe('first is already queued in sums.\n')
        const urgent = await run(['peek', 'sums', '--partition', 'shared-high', '--json'], file)
        expect(documents<{ id: string }>(urgent).map(({ id }) => id)).toEqual(['first'])
        await queue.consumer.run<number[]>('sums', ({ value, progress }) => {
          progress('adding')
          if (value.length === 0) throw new Unprocessable('nothing to add')
          return value.reduce((sum, each) => sum + each, 0)
        })
        const done = await publish('[1,2,3]', '--id', 'sum', '--wait', '20s', '--json')
        const ended = { topic: 'sums', group: 'default', id: 'sum', state: 'done', progress: 'adding', result: 6, reason: null }
        expect(documents(done)).toEqual([ended])
        expect(documents(await run(['status', 'sums', '--id', 'sum', '--json'], file))).toEqual([ended])
        expect(await publish('[]', '--wait', '20s')).toMatchObject({ code: 1, stdout: expect.stringContaining('nothing to add') })
        expect((await run(['status', 'sums', '--id', 'nobody'], file)).code).toBe(1)
      },
    ))

  it('upgrades the RabbitMQ queues of an earlier release only after confirmation, and only once', async () => {
    await declareOldQueues(rabbitUrl, 'old')
    await withQueue(
      () => rabbitmqQueue({ url: rabbitUrl }),
      async (queue) => {
        await queue.declare('old', { partitions: 2, groups: ['g'] })
        await queue.producer.publish('old', 1)
      },
    )
    const unasked = await run(['upgrade', 'old', '--group', 'g'], rabbitUrl)
    expect([unasked.code !== 0, unasked.stderr]).toEqual([true, expect.stringContaining('--yes')])
    expect((await run(['upgrade', 'old', '--yes'], rabbitUrl)).stderr).toContain("no group 'default'")
    const args = ['upgrade', 'old', '--group', 'g', '--yes']
    expect(documents(await run([...args, '--json'], rabbitUrl))).toEqual([{ topic: 'old', groups: ['g'], queues: 8, messages: 1 }])
    expect((await run(args, rabbitUrl)).stdout).toContain('up to date')
    expect((await run(args, databaseUrl)).stderr).toContain('Only RabbitMQ')
  })

  it('explains the required arguments and the limitations on RabbitMQ, and creates no queues there', () =>
    withQueue(
      () => rabbitmqQueue({ url: rabbitUrl }),
      async (queue) => {
        await queue.declare('held', { partitions: 3, groups: ['only'] })
        const unnamed = await run(['ls'], rabbitUrl)
        expect([unnamed.code, unnamed.stderr]).toEqual([2, expect.stringContaining('RabbitMQ does not list topics')])
        expect(unnamed.stderr).toContain('headrace queue ls orders --group billing')
        for (const args of [
          ['ls', 'held'],
          ['ls', 'held', '--group', 'other'],
          ['peek', 'nowhere'],
        ]) {
          const unknown = await run([...args, '--json'], rabbitUrl)
          expect([unknown.code, onlyDocument(unknown)]).toMatchObject([1, { error: { code: 'topic-unknown' } }])
        }
        const paused = await run(['pause', 'held', '--group', 'only'], rabbitUrl)
        expect([paused.code, paused.stderr]).toEqual([1, expect.stringContaining('RabbitMQ cannot store a pause')])
        const connection = await amqp.connect(rabbitUrl)
        for (const name of ['headrace:held:other:0', 'headrace:nowhere:default:0']) {
          const channel = await connection.createChannel()
          channel.on('error', () => {})
          await expect(channel.checkQueue(name)).rejects.toThrow('404')
        }
        await connection.close()

        let taken = (): void => {}
        const begun = new Promise<void>((resolve) => {
          taken = resolve
        })
        let finish = (): void => {}
        const finished = new Promise<void>((resolve) => {
          finish = resolve
        })
        await queue.consumer.run(
          'held',
          async () => {
            taken()
            await finished
          },
          { group: 'only', shareEveryMs: 20 },
        )
        await queue.producer.publish('held', 1, { key: 'k' })
        await begun
        const rows = documents(await run(['ls', 'held', '--group', 'only', '--interval', '0', '--json'], rabbitUrl))
        expect(rows).toMatchObject([{ partitions: 3, paused: null, inPerSecond: null, outPerSecond: null }])
        expect(rows[0]?.['leased']).toBeGreaterThanOrEqual(1)
        const hidden = await run(['peek', 'held', '--group', 'only'], rabbitUrl)
        expect([hidden.code, hidden.stderr]).toEqual([1, expect.stringContaining('may hold more')])
        finish()
      },
    ))

  it('creates no file and no table when it only reads', async () => {
    const nowhere = join(folder.path, 'nowhere.sqlite')
    for (const url of [nowhere, `sqlite:${nowhere}`, `file://${nowhere}`]) expect((await run(['ls'], url)).code).toBe(2)
    expect(existsSync(nowhere)).toBe(false)
    const other = join(folder.path, 'other.txt')
    writeFileSync(other, 'something else')
    expect((await run(['ls'], `sqlite:${other}`)).code).toBe(2)
    const empty = await newDatabase('postgres')
    const ended = await run(['ls', '--json'], empty)
    expect([ended.code, onlyDocument(ended)]).toMatchObject([1, { error: { code: 'queues-missing' } }])
    expect(await onPostgres(empty, "select from pg_class where relname like 'headrace%'")).toEqual([])
    const known = join(folder.path, 'known.sqlite')
    await sqliteQueue({ file: known }).close()
    const unknown = await run(['peek', 'nobody', '--json'], `sqlite:${known}`)
    expect([unknown.code, onlyDocument(unknown)]).toMatchObject([1, { error: { code: 'topic-unknown' } }])
  })

  it('never prints a password, and exits with code 3 if the password is wrong', async () => {
    await onPostgres(databaseUrl, roleWithPassword('queue_user', 'right'))
    for (const url of [withAccount(databaseUrl, 'queue_user', 'wr0ng'), withAccount(rabbitUrl, 'guest', 'wr0ng')]) {
      for (const args of [
        ['ls', 'orders'],
        ['ls', 'orders', '--json'],
        ['purge', 'orders', '--yes'],
      ]) {
        const ended = await run(args, url)
        expect(ended.code, ended.stderr).toBe(3)
        expect(ended.stdout + ended.stderr).not.toContain('wr0ng')
      }
    }
    const environment = { HEADRACE_QUEUE_URL: withAccount(databaseUrl, 'queue_user', 'right') }
    expect((await headrace(['queue', 'ls', '--help'], { environment })).stdout).not.toContain('right@')
    const elsewhere = join(folder.path, 'elsewhere.sqlite')
    await withQueue(
      () => sqliteQueue({ file: elsewhere }),
      async (queue) => void (await queue.declare('placed')),
    )
    const placed = await headrace(['queue', 'ls', 'placed', '--interval', '0'], {
      environment: { HEADRACE_QUEUE_URL: `sqlite:${elsewhere}` },
    })
    expect(placed.code, placed.stderr).toBe(0)
  })

  it('exits with code 3 in bounded time if the server refuses connections or does not respond', async () => {
    const all = await Promise.all([
      ...[`postgres://u@${refusingAddress}/x`, `amqp://${refusingAddress}`].map((url) => run(['ls', 'orders'], url)),
      ...[databaseUrl, rabbitUrl].map((url) => withUnresponsiveServer(url, (silent) => run(['ls', 'orders'], silent))),
    ])
    for (const ended of all) expect(ended.code, ended.stderr).toBe(3)
  })

  it.each([
    [['ls'], 'The location of the queues was not specified.'],
    [['ls', '--url', `redis://:geh3im@${refusingAddress}/0`], "'redis:' is not supported for queues"],
    [['ls', '--url', 'postgres://user:geh3im@'], 'has no host'],
    [['peek', '--url', 'x.sqlite'], 'missing required argument'],
    [['peek', 'orders', '--url', 'x.sqlite', '--after', '1'], '--after specifies a dead letter, so it needs --dead'],
    [['redrive', 'orders', '--url', 'x.sqlite'], 'No dead letters were specified.'],
    [['redrive', 'orders', '--url', 'x.sqlite', '--id', '1', '--all'], 'cannot be combined'],
    [['purge', 'orders', '--url', 'x.sqlite', '--id', '1'], '--id specifies dead letters, so it needs --dead'],
  ])('exits with code 2 for %j', async (args, words) => {
    const ended = await headrace(['queue', ...args])
    expect(ended.code).toBe(2)
    expect(ended.stderr).toContain(words)
    expect(ended.stderr).not.toContain('geh3im')
  })
})
