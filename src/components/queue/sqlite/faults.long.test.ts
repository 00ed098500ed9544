/**
 * Tests the SQLite queue engine under faults: a process that is killed during a write, a failed fsync, a full disk, and
 * files that are not valid queue files.
 */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, afterEach, describe, expect, it } from 'vitest'
import type { NewMessage } from '../contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { sqliteQueue } from './engine.ts'
import { createQueue } from '../index.ts'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk, whyNoStrace } from '../../../../test/crash/disk.ts'
import { LineProcess } from '../../../../test/support/line-process.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-queue-'))
const [noStrace, noDisk] = [whyNoStrace(), whyNoSmallDisk()]
const all = { messagesMax: 1_000, bytesMax: 2 ** 30, waitMs: 0 }
const calls = 12
const size = 5
/** These tests start dozens of processes in sequence, which is slow on a busy machine. */
const timeout = 600_000

interface WorkerOptions {
  readonly file: string
  readonly topic: string
  readonly mode: 'append' | 'acknowledge'
  readonly calls: number
  readonly size: number
}

class SqliteWorker extends LineProcess<{ readonly done: number; readonly failed?: string }> {
  /**
   * Starts a worker that is killed at file write number `killedAt` of its main thread. Without `killedAt`, the worker
   * runs to completion.
   */
  static start(options: WorkerOptions, killedAt?: number): SqliteWorker {
    return SqliteWorker.#under(options, 'pwrite64', killedAt === undefined ? null : `inject=pwrite64:signal=KILL:when=${killedAt}`)
  }

  /** Starts a worker in which exactly one fsync call of the main thread fails. `fsync` is the number of that call. */
  static failing(options: WorkerOptions, fsync: number): SqliteWorker {
    return SqliteWorker.#under(options, 'fdatasync,fsync', `inject=fdatasync,fsync:error=EIO:when=${fsync}`)
  }

  static #under(options: WorkerOptions, calls: string, inject: string | null): SqliteWorker {
    const under = ['strace', '-D', '-qq', '-o', `${options.file}.calls`, '-e', `trace=${calls}`, ...(inject === null ? [] : ['-e', inject])]
    return new SqliteWorker(new URL('../../../../test/support/queue/sqlite-worker.mjs', import.meta.url), options, under)
  }

  /** Waits for the worker to exit, and returns the number of queue calls that it completed. */
  async resolved(): Promise<number> {
    await this.ended()
    return this.lines.at(-1)?.done ?? 0
  }
}

const messages = (from: number, count: number): NewMessage[] =>
  Array.from({ length: count }, (_, index) => ({
    partition: 0,
    key: 'k',
    id: `m-${from + index}`,
    headers: {},
    body: String(from + index),
    publishedAt: Date.now(),
    availableAt: null,
  }))
const upTo = (count: number): number[] => Array.from({ length: count }, (_, index) => index)

let files = 0
/** Creates a queue file with one topic that has one partition and `filled` messages. */
async function newFile(filled: number): Promise<WorkerOptions & { readonly mode: 'append' }> {
  const file = join(directory, `queue-${files++}.sqlite`)
  const engine = sqliteQueue({ file })
  const topic = await engine.declare({ name: 'orders', partitions: 1, groups: ['g'], messagesMax: 1_000 })
  if (filled > 0) await topic.append(messages(0, filled))
  await engine.close()
  return { file, topic: 'orders', mode: 'append', calls, size }
}

/** Returns the system calls that strace recorded. */
const callsIn = (file: string): string[] => readFileSync(`${file}.calls`, 'utf8').split('\n')

/** Opens the queue file in the test process, and returns the messages that remain for the consumer group. */
async function left(file: string): Promise<number[]> {
  const engine = sqliteQueue({ file })
  try {
    const topic = await engine.open('orders')
    for (;;) {
      const lease = await topic.lease({ group: 'g', partition: 0, ttlMs: 1_000 })
      if (lease !== null) return (await lease.take(all)).map(({ body }) => Number(body))
      // The lease of the killed process has not expired yet.
      await pause(20)
    }
  } finally {
    await engine.close()
  }
}

afterEach(() => SqliteWorker.endAll())
afterAll(() => rmSync(directory, { recursive: true }))

describe.skipIf(noStrace !== null)(`a SQLite queue whose process is killed during a write${skipSuffix(noStrace)}`, { timeout }, () => {
  /**
   * Counts the file writes of a complete worker run, and returns the numbers of the writes at which to kill a worker.
   * The first writes belong to opening the file.
   */
  async function writes(mode: WorkerOptions['mode']): Promise<number[]> {
    const options = { ...(await newFile(mode === 'append' ? 0 : calls * size)), mode }
    expect(await SqliteWorker.start(options).resolved()).toBe(calls)
    const count = callsIn(options.file).filter((line) => line.startsWith('pwrite64')).length
    expect(count).toBeGreaterThan(calls)
    // The step of 7 is coprime to the number of writes per queue call, so the kills hit every write position within a call.
    return Array.from({ length: Math.ceil(count / 7) }, (_, index) => 1 + index * 7)
  }

  it('stores all acknowledged appends in order, and stores the append in flight completely or not at all', async () => {
    let halfway = 0
    for (const at of await writes('append')) {
      const options = await newFile(0)
      const done = await SqliteWorker.start(options, at).resolved()
      const stored = await left(options.file)
      expect(stored, `killed at write ${at}`).toEqual(upTo(stored.length))
      expect([done * size, (done + 1) * size], `killed at write ${at}`).toContain(stored.length)
      if (done > 0 && done < calls) halfway += 1
    }
    expect(halfway).toBeGreaterThan(2)
  })

  it('resumes after the last completed acknowledgement, or after the one in flight, and skips no message', async () => {
    let halfway = 0
    for (const at of await writes('acknowledge')) {
      const options = { ...(await newFile(calls * size)), mode: 'acknowledge' } as const
      const done = await SqliteWorker.start(options, at).resolved()
      const rest = await left(options.file)
      const first = calls * size - rest.length
      expect(rest, `killed at write ${at}`).toEqual(upTo(calls * size).slice(first))
      expect([done * size, (done + 1) * size], `killed at write ${at}`).toContain(first)
      if (done > 0 && done < calls) halfway += 1
    }
    expect(halfway).toBeGreaterThan(2)
  })
})

describe.skipIf(noStrace !== null)(`a SQLite queue with a failed fsync${skipSuffix(noStrace)}`, () => {
  it('stops the engine, acknowledges no further append, and attempts no further fsync', async () => {
    const options = await newFile(0)
    const worker = SqliteWorker.failing(options, 6)
    const done = await worker.resolved()
    expect(done).toBeGreaterThan(0)
    const failed = worker.lines.flatMap((line) => line.failed ?? [])
    expect(failed).toEqual(new Array(calls - done).fill('storage-failed'))
    const syncs = callsIn(options.file).filter((line) => /^f(data)?sync/.test(line))
    expect(syncs.at(-1)).toContain('INJECTED')
    const stored = await left(options.file)
    expect(stored.slice(0, done * size)).toEqual(upTo(done * size))
  })
})

describe.skipIf(noDisk !== null)(`a SQLite queue on a full disk${skipSuffix(noDisk)}`, () => {
  it('refuses messages that it cannot store, loses no accepted message, and recovers when space is freed', async ({ onTestFinished }) => {
    const folder = smallDisk(8 * 1024 ** 2, onTestFinished)
    const queue = createQueue({ engine: sqliteQueue({ file: join(folder, 'queue.sqlite') }), publishTimeoutMs: 3_000, onError: () => {} })
    onTestFinished(() => queue.close())
    const topic = await queue.declare('orders', { partitions: 2 })
    const stored: string[] = []
    const refused: string[] = []
    let next = 0
    const publish = async (): Promise<void> => {
      const id = `m-${next++}`
      try {
        await queue.producer.publish('orders', 'x'.repeat(20_000), { id, key: `k${next % 4}` })
        stored.push(id)
      } catch (error) {
        if (!HeadraceError.is(error)) throw error
        refused.push(error.code)
      }
    }
    for (let count = 0; count < 20; count++) await publish()
    expect(stored.length).toBe(20)
    const free = fill(folder, 64 * 1024)
    while (refused.length < 3) await publish()
    expect(new Set(refused)).toEqual(new Set(['disk-full']))
    const handled: string[] = []
    // Acknowledgements need disk space too, so handled messages stay unacknowledged until space is freed.
    const consumption = await queue.consumer.run('orders', ({ id }) => void handled.push(id), { retryMaxMs: 200 })
    await expect.poll(() => handled.length, { timeout: 60_000 }).toBe(stored.length)
    free()
    const before = refused.length
    for (let count = 0; count < 20; count++) await publish()
    expect(refused.length).toBe(before)
    await expect.poll(() => handled.length, { timeout: 60_000 }).toBe(stored.length)
    expect(handled.toSorted()).toEqual(stored.toSorted())
    await expect.poll(async () => (await topic.counts()).reduce((sum, { depth }) => sum + depth, 0), { timeout: 60_000 }).toBe(0)
    await consumption.close()
  })
})

describe('a file that is not a valid queue file for this version', () => {
  const codeOf = async (file: string): Promise<string> => {
    try {
      const engine = sqliteQueue({ file })
      await engine.topics()
      await engine.close()
      return 'none'
    } catch (error) {
      return HeadraceError.is(error) ? error.code : String(error)
    }
  }

  it('is refused with an error code that names the problem, and is not modified', async () => {
    expect(await codeOf(join(directory, 'no', 'such', 'folder.sqlite'))).toBe('data-unreadable')
    expect(await codeOf(directory)).toBe('data-unreadable')
    const text = join(directory, 'text.sqlite')
    writeFileSync(text, 'this is no database, but a text that is long enough to have a header. '.repeat(20))
    expect(await codeOf(text)).toBe('data-corrupt')
    const newer = join(directory, 'newer.sqlite')
    const database = new DatabaseSync(newer)
    database.exec('create table queue (n integer); pragma user_version = 99')
    database.close()
    expect(await codeOf(newer)).toBe('data-version')
    const again = new DatabaseSync(newer)
    expect(again.prepare('select name from sqlite_schema').all()).toEqual([{ name: 'queue' }])
    again.close()
  })
})
