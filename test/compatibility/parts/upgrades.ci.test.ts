/**
 * Tests upgrades from earlier releases in unusual conditions: the stored data is in a rare state, or other programs use
 * the database concurrently.
 */
import { DatabaseSync } from 'node:sqlite'
import pg from 'pg'
import { postgres, postgresLocks, postgresQueue } from '../../../src/entries/postgres.ts'
import { sqliteQueue } from '../../../src/entries/sqlite.ts'
import { createLocks } from '../../../src/components/lock/index.ts'
import { createQueue, type Queue, type QueueEngine } from '../../../src/components/queue/index.ts'
import { withQueues } from '../../../src/tools/cli/queue/open-topics.ts'
import { describe, expect, it, onTestFinished } from 'vitest'
import { runSql } from '../dumps.ts'
import { deploymentOf } from '../releases.ts'
import { isNightly } from '../../support/tiers.ts'
import { closedAtEnd, describeOn, storedDatabase, storedFile } from './stored.ts'

const release = '0.1.0'
const storedPostgres = (part: string) => storedDatabase(release, part, 'postgres')
const queueOn = (engine: QueueEngine) => closedAtEnd(createQueue({ engine }))

/**
 * Each function runs SQL statements on a copy of a stored queue, and then opens the queue. In the SQL, `$` stands for
 * the engine's prefix of table names.
 */
const changed = {
  sqlite: async (sql: string) => {
    const file = storedFile(release, 'queues/queue.sqlite')
    const database = new DatabaseSync(file)
    database.exec(sql.replaceAll('$', ''))
    database.close()
    return queueOn(sqliteQueue({ file }))
  },
  postgres: async (sql: string) => {
    const url = await storedPostgres('queues/postgres.sql')
    await runSql(url, sql.replaceAll('$', 'headrace_queue_'))
    return queueOn(postgresQueue({ url }))
  },
}

async function consume(queue: Queue, topic: string, expected: unknown[]): Promise<void> {
  const handled: unknown[] = []
  const consumer = await queue.consumer.run(topic, ({ value }) => void handled.push(value))
  await expect.poll(() => handled.toSorted()).toEqual(expected)
  await consumer.close()
  expect((await (await queue.topic(topic)).counts()).filter(({ depth, delayed }) => depth !== 0 || delayed !== 0)).toEqual([])
}

for (const name of ['sqlite', 'postgres'] as const)
  describeOn(name === 'sqlite' ? [] : [name], `the upgrade of a queue on ${name}`, () => {
    it('turns later messages with a duplicate id into dead letters, which are redriven one at a time per id', async () => {
      const queue = await changed[name](`
        update $message set only_for = 'default', redriven = 1 where topic = 2;
        insert into $message values (2, 0, 5, '2', '2', '{}', '"again"', 1, null, 0, 5, null);
        insert into $message values (2, 0, 6, '2', '2', '{}', '"third"', 1, null, 1, 3, 'default');
        update $part set next = 7, delayed = 1 where topic = 2;
        insert into $delayed (topic, partition, id, key, headers, body, published_at, available_at) values (2, 0, '4', '4', '{}', '"delayed"', 1, 2)`)
      const topic = await queue.topic('open')
      const reason = { code: 'id-repeated', message: expect.stringContaining('same id'), attempts: 0 }
      expect(await topic.deadLetters()).toMatchObject(['"again"', '"third"', '"delayed"'].map((body) => ({ message: { body }, reason })))
      expect(await topic.redrive()).toBe(0)
      expect(await topic.redrive({ letters: (await topic.deadLetters()).map(({ letter: deadLetterId }) => deadLetterId) })).toBe(0)
      await consume(queue, 'open', ['2', '4'])
      expect(await topic.redrive({ letters: (await topic.deadLetters()).map(({ letter: deadLetterId }) => deadLetterId) })).toBe(2)
      await consume(queue, 'open', ['again', 'delayed'])
      expect(await topic.redrive()).toBe(1)
      await consume(queue, 'open', ['third'])
    })

    it('does not redrive a later duplicate together with another dead letter that has the same id', async () => {
      const queue = await changed[name](`
        update $message set only_for = 'default', redriven = 1 where topic = 2;
        insert into $message values (2, 0, 5, '2', '2', '{}', '"again"', 1, null, 0, 5, null);
        update $part set next = 6 where topic = 2`)
      const topic = await queue.topic('open')
      const failing = await queue.consumer.run('open', () => Promise.reject(new Error('no')), { retries: 0 })
      await expect.poll(() => topic.deadLetters()).toHaveLength(3)
      await failing.close()
      expect(await topic.redrive()).toBe(2)
      await consume(queue, 'open', ['2', '4'])
      expect(await topic.redrive()).toBe(1)
      await consume(queue, 'open', ['again'])
    })

    it('assigns the messages of a topic without groups to the default group', async () => {
      const queue = await changed[name](`
        delete from $place where topic = 2; delete from ${name === 'sqlite' ? 'consumers' : '$group'} where topic = 2;
        insert into $delayed (topic, partition, id, key, headers, body, published_at, available_at) values (2, 0, '5', '5', '{}', '"5"', 1, 2)`)
      await queue.declare('open', { partitions: 1 })
      await consume(queue, 'open', ['2', '4', '5'])
    })
  })

describe('the upgrade of a SQLite queue file', () => {
  it('is run by the command line too', async () => {
    const file = storedFile(release, 'queues/queue.sqlite')
    await withQueues({ url: file }, async (engine) => {
      expect(await engine.topics?.()).toEqual(['open', 'orders'])
      return 0
    })
  })

  it("waits at most timeoutMs for another program's lock", async () => {
    const file = storedFile(release, 'queues/queue.sqlite')
    const other = closedAtEnd(new DatabaseSync(file))
    other.exec('pragma journal_mode = wal; begin immediate')
    const began = performance.now()
    expect(() => sqliteQueue({ file, timeoutMs: 100 })).toThrow(
      expect.objectContaining({ retryable: true, message: expect.stringMatching(/upgrade.*another program/) }),
    )
    // The wait is synchronous, so only real time can show its length. CI asserts no bound on real time.
    if (isNightly) expect(performance.now() - began).toBeLessThan(3_000)
    other.exec('commit')
    expect(await closedAtEnd(sqliteQueue({ file })).topics()).toEqual(['open', 'orders'])
  })
})

/** Runs a statement in a transaction that stays open. Returns a function that commits the transaction. */
async function hold(url: string, sql: string): Promise<() => Promise<unknown>> {
  const client = new pg.Client(url)
  await client.connect()
  onTestFinished(() => client.end())
  await client.query(`begin; ${sql}`)
  return () => client.query('commit')
}

const waiting = async (url: string): Promise<number> =>
  (await runSql(url, "select from pg_stat_activity where datname = current_database() and wait_event_type in ('Lock', 'Timeout')")).length

describeOn(['postgres'], 'an upgrade in PostgreSQL', () => {
  it.each([
    ['select from headrace_queue_dead', /waited 500 ms for .*open transaction/],
    ['select pg_advisory_xact_lock(4712061871090717)', /waited 500 ms for another process/],
    ['lock table headrace_queue_meta', /500 ms.*Another process may be upgrading/],
  ])('of a queue fails after timeoutMs when blocked by "%s", and is retried by the next call', async (sql, message) => {
    const url = await storedPostgres('queues/postgres.sql')
    const end = await hold(url, sql)
    const queue = queueOn(postgresQueue({ url, timeoutMs: 500 }))
    const refusal = await queue.topics().catch((error) => error)
    await end()
    expect(refusal).toMatchObject({ retryable: true, message: expect.stringMatching(message) })
    expect(await queue.topics()).toEqual(['open', 'orders'])
  })

  it('of a version 1 queue lets an open transaction on the queue finish, and keeps its messages', async () => {
    const url = await storedDatabase('0.2.0', 'queues/postgres.sql', 'postgres')
    const older = new pg.Client(url)
    await older.connect()
    onTestFinished(() => older.end())
    const [{ n }] = (await older.query("select n from headrace_queue_declare('busy', 1, 10, '{default}')")).rows
    const one = (i: string) => [n, JSON.stringify([{ p: -1, i, k: '', h: '{}', b: '1', t: 1 }])]
    await older.query("select headrace_queue_append($1, '{-1}', $2)", one('held'))
    const [{ epoch }] = (await older.query("select epoch from headrace_queue_lease($1, -1, 'default', 600000)", [n])).rows
    const take = async (turn: number) =>
      (await older.query("select id from headrace_queue_take($1, '{-1}', 'default', $2, 0, 10, 1000, $3)", [n, epoch, turn])).rows
    await take(0)
    // Reset `taken`, to simulate that another consumer has left the group.
    await older.query('update headrace_queue_place set taken = 0')
    await older.query('begin; select from headrace_queue_message')
    await expect(queueOn(postgresQueue({ url, timeoutMs: 1_000 })).topics()).rejects.toMatchObject({ code: 'engine-timeout' })
    const upgraded = queueOn(postgresQueue({ url, timeoutMs: 30_000 })).topics()
    await expect
      .poll(() => runSql(url, "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"))
      .toHaveLength(1)
    await older.query('select headrace_queue_publish($1, $2)', one('meanwhile'))
    await older.query('commit')
    expect(await upgraded).toContain('busy')
    await older.query("select headrace_queue_leave($1, -1, 'default', $2, 0, false)", [n, epoch])
    expect(await take(1)).toEqual([{ id: 'held' }, { id: 'meanwhile' }])
    expect((await older.query("select headrace_queue_purge($1, 'default')::integer as n", [n])).rows).toEqual([{ n: 2 }])
  })

  it('of a queue is cancelled timeoutMs after close(), also on the server', async () => {
    const url = await storedPostgres('queues/postgres.sql')
    await runSql(
      url,
      `create function slow() returns event_trigger language plpgsql as 'begin perform pg_sleep(3600); end';
       create event trigger slow on ddl_command_end when tag in ('CREATE SEQUENCE') execute function slow()`,
    )
    const queue = createQueue({ engine: postgresQueue({ url, timeoutMs: 3_000 }) })
    const published = queue.producer.publish('open', 1).catch(({ code }) => code)
    await expect.poll(() => waiting(url)).toBe(1)
    await queue.close()
    expect(await published).toBe('queue-closed')
    await expect.poll(() => waiting(url)).toBe(0)
    expect(await runSql(url, 'select version from headrace_queue_meta')).toEqual([{ version: 2 }])
  })

  it('of a queue completes if a publish is in flight when close() is called', async () => {
    const queue = createQueue({ engine: postgresQueue({ url: await storedPostgres('queues/postgres.sql'), timeoutMs: 30_000 }) })
    const published = queue.producer.publish('open', 1)
    await queue.close()
    expect(await published).toMatchObject({ duplicate: false })
  })

  it('of a queue preserves the privileges of a read-only account', async () => {
    const url = await storedPostgres('queues/postgres.sql')
    const account = `reader_${Date.now()}`
    await runSql(url, `create role ${account} login; grant select on all tables in schema public to ${account}`)
    await queueOn(postgresQueue({ url })).topics()
    const limited = Object.assign(new URL(url), { username: account }).href
    expect(await runSql(limited, 'select from headrace_queue_message where topic = 2')).toHaveLength(2)
    await expect(runSql(limited, 'delete from headrace_queue_message')).rejects.toMatchObject({ code: '42501' })
  })

  it('of the lock functions leaves no session waiting for another process', async () => {
    const url = await storedPostgres('locks/postgres.sql')
    await hold(url, 'select pg_advisory_xact_lock(4712061871090715)')
    expect(await closedAtEnd(createLocks(postgresLocks({ url }))).using('sku', () => 'held')).toBe('held')
    expect(await waiting(url)).toBe(0)
  })

  it("of a coordinator's tables reports why it is blocked, leaves no session waiting, and is retried", async () => {
    const url = await storedPostgres('transactions/stock.sql')
    const end = await hold(url, 'select pg_advisory_xact_lock(4712061871090716)')
    const stock = closedAtEnd(await postgres('stock', { url, statementTimeoutMs: 1_000 }).connect())
    const raise = () => stock.raiseEpochs([{ deployment: deploymentOf(release), partition: 0, epoch: 8 }])
    await expect(raise()).rejects.toMatchObject({ retryable: true, message: expect.stringMatching(/upgrade.*migration/) })
    expect(await waiting(url)).toBe(0)
    await end()
    await raise()
  })

  it.each(['orders', 'headrace_orders'])("retries no statement when the user's table %s is missing", async (table) => {
    const url = await storedPostgres('transactions/stock.sql')
    // Count the attempts with a sequence, because a rollback does not undo `nextval`.
    const count = `nextval('runs'); perform from ${table}`
    await runSql(
      url,
      `create sequence runs; create function audit() returns trigger language plpgsql as $$ begin perform ${count}; end $$;
       create trigger audit before insert on headrace_decision for each row execute function audit()`,
    )
    const stock = closedAtEnd(await postgres('stock', { url, schema: `do $$ begin perform ${count}; end $$;` }).connect())
    await expect(stock.decideAbort('gid', [])).rejects.toThrow(table)
    await expect(stock.migrate()).rejects.toThrow(table)
    expect(await runSql(url, 'select last_value from runs')).toEqual([{ last_value: '2' }])
  })
})
