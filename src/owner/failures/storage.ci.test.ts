import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { beforeEach, describe, expect, it } from 'vitest'
import { z } from 'zod'
import {
  afterTest,
  codeOf,
  errorOf,
  collectEvents,
  nextEvent,
  createNotesApp,
  startForTest,
  stateOf,
  temporaryFolder,
} from '../../../test/support/apps.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'

/** Locks a SQLite file of the app, as another program would. Returns a function that releases the lock. */
function lock(file: string): () => void {
  const other = new DatabaseSync(file)
  other.exec('begin immediate')
  let locked = true
  const release = (): void => {
    if (!locked) return
    locked = false
    other.exec('rollback')
    other.close()
  }
  afterTest(release)
  return release
}

// Speed up the clock, because each attempt waits one second for a locked file.
beforeEach(() => useSteppedClock(25))

const fast = { retryBaseMs: 1, retryMaxMs: 5 }

describe('a database that another program has locked', () => {
  it('delays its commands, which are then applied once and return no error', async () => {
    const n = createNotesApp(fast)
    await startForTest(n.app)
    const release = lock(join(n.dataDir, 'book.sqlite'))
    const retried = nextEvent('headrace:retry', ({ way }) => way === 'whole')
    const outcomes = [1, 2, 3].map((value) => n.app.submit(value === 2 ? n.batch : n.run, { key: 'a', value }))
    await retried
    release()
    expect((await Promise.all(outcomes)).map(({ status }) => status)).toEqual(['committed', 'committed', 'committed'])
    expect(n.effects().map(({ value }) => value)).toEqual([1, 2, 3])
  })

  it('for too long causes commands that are only in memory to be refused, while acknowledged commands are kept', async () => {
    const n = createNotesApp({
      ...fast,
      batchRetriesMax: 1,
      retries: 0,
      onDeadLetter: 'block',
      does: ({ value }) => (value < 0 ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const { position } = await n.app.submit(n.run, { key: 'a', value: -1 })
    const promised = await n.app.enqueue(n.run, { key: 'a', value: 1 })
    const release = lock(join(n.dataDir, 'sums.sqlite'))
    const refused = await errorOf(n.app.submit(n.run, { key: 'b', value: 2 }, { id: 'given-back' }))
    expect(refused).toMatchObject({ code: 'sql-busy', status: 503, retryAfterMs: expect.any(Number) })
    expect(await stateOf(n.app, 'note.run', 'given-back')).toEqual({ state: 'unknown' })
    release()
    await n.app.deadLetters.drop(position)
    expect(await promised.outcome()).toMatchObject({ status: 'committed' })
    expect(n.effects().map(({ value }) => value)).toEqual([1])
    expect((await n.app.status()).inFlight).toBe(0)
  })

  it('briefly while the app stops lets no command overtake an earlier command', async () => {
    const n = createNotesApp({ ...fast, batchCommandsMax: 1 })
    await startForTest(n.app)
    const leave = await n.hold()
    const refused = [1, 2, 3].map((value) => codeOf(n.app.submit(n.run, { key: 'a', value })))
    const release = lock(join(n.dataDir, 'sums.sqlite'))
    const retryEvent = nextEvent('headrace:retry', () => {
      release()
      return true
    })
    const stopped = n.app.stop()
    await leave()
    await retryEvent
    await stopped
    expect(await Promise.all(refused)).toEqual(['stopping', 'stopping', 'stopping'])
    expect(n.effects()).toEqual([])
  })
})

describe('a home that another program has locked', () => {
  it('refuses enqueued commands without storing them, and accepts them once it is unlocked', async () => {
    const n = createNotesApp({ ...fast, batchRetriesMax: 1 })
    await startForTest(n.app)
    const release = lock(join(n.dataDir, 'book.sqlite'))
    expect(await codeOf(n.app.enqueue(n.run, { key: 'a', value: 1 }, { id: 'x' }))).toBe('sql-busy')
    release()
    expect(await stateOf(n.app, 'note.run', 'x')).toEqual({ state: 'unknown' })
    const receipt = await n.app.enqueue(n.run, { key: 'a', value: 1 }, { id: 'x' })
    expect(await receipt.outcome()).toMatchObject({ status: 'committed' })
    expect(n.effects()).toHaveLength(1)
  })

  it('only delays enqueued commands if the lock is brief', async () => {
    const n = createNotesApp(fast)
    await startForTest(n.app)
    const release = lock(join(n.dataDir, 'book.sqlite'))
    const retried = nextEvent('headrace:retry', ({ way }) => way === 'whole')
    const enqueued = n.app.enqueue(n.run, { key: 'a', value: 1 })
    await Promise.race([retried, enqueued])
    release()
    expect(await (await enqueued).outcome()).toMatchObject({ status: 'committed' })
    expect(n.effects()).toHaveLength(1)
  })

  it('also refuses a command that has failed, and is not retried in a busy loop', async () => {
    const n = createNotesApp({
      retryBaseMs: 20,
      retryMaxMs: 20,
      batchRetriesMax: 1,
      retries: 0,
      does: ({ value }) => (value < 0 ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const retries = collectEvents('headrace:retry')
    const release = lock(join(n.dataDir, 'book.sqlite'))
    expect(await codeOf(n.app.submit(n.batch, { key: 'a', value: -1 }))).toBe('sql-busy')
    expect(retries.filter(({ way }) => way === 'whole').length).toBeLessThanOrEqual(2)
    release()
    expect(await n.app.submit(n.batch, { key: 'a', value: 1 })).toMatchObject({ status: 'committed' })
    expect(await n.app.deadLetters.list()).toEqual([])
    expect((await n.app.status()).inFlight).toBe(0)
  })

  it('delays the retry of a failed command, and the app stays ready', async () => {
    let failures = 1
    const n = createNotesApp({ ...fast, does: ({ value }) => (value === 1 && failures-- > 0 ? 'throw' : 'accept') })
    await startForTest(n.app)
    // The failed command is already parked when the batch event is published.
    let release = (): void => undefined
    const parked = nextEvent('headrace:batch').then(() => {
      release = lock(join(n.dataDir, 'book.sqlite'))
    })
    const first = n.app.submit(n.run, { key: 'a', value: 1 })
    await parked
    const notices = collectEvents('headrace:notice')
    await nextEvent('headrace:retry')
    release()
    expect(await first).toMatchObject({ status: 'committed' })
    expect(notices).toEqual([])
    expect((await n.app.status()).state).toBe('ready')
  })

  it('does not delay stopping the app', async () => {
    const n = createNotesApp({ ...fast, dataDir: temporaryFolder(), stopTimeoutMs: 60_000 })
    await startForTest(n.app)
    const release = lock(join(n.dataDir, 'book.sqlite'))
    const waiting = codeOf(n.app.submit(n.run, { key: 'a', value: 1 }))
    await nextEvent('headrace:retry')
    await n.app.stop()
    expect(['sql-busy', 'stopping']).toContain(await waiting)
    release()
  })
})

describe('a statement that SQLite refuses with the error code of a storage failure', () => {
  // The full-text indexes are deliberately inconsistent with their tables: one has a row that its table lacks, and one lacks a
  // row that its table has.
  const schema = [
    `create table note (id integer primary key, body text); insert into note values (1, 'never indexed');
     create virtual table search using fts5(body, content='note', content_rowid='id');
     create trigger gone after delete on note begin insert into search (search, rowid, body) values ('delete', old.id, old.body); end;
     create virtual table word using fts5(body, content='');
     insert into word (rowid, body) values (1, 'common'), (2, 'common'), (3, 'other');
     insert into word (word, rowid, body) values ('delete', 2, '');
     create table counter (id integer primary key autoincrement)`,
  ]

  async function sending(statements: readonly string[] = schema) {
    const db = sqlite('db', { schema: statements })
    const send = command('send', {
      input: z.object({ key: z.string(), sql: z.string() }),
      key: ({ key }) => key,
      databases: { db },
      retries: 0,
      run: async ({ input: { sql }, databases }) => accept((await databases.db.run({ sql, params: [] })).length),
    })
    return { send, app: await startForTest(defineApp({ name: 'send', commands: [send], dataDir: temporaryFolder(), ...fast })) }
  }

  it.each([
    ['delete from note', 'virtual table'],
    ['delete from note returning id', 'virtual table'],
    ["select rowid, bm25(word) from word where word match 'common'", 'virtual table'],
    ["select rowid, bm25(word) from word where word match 'common'; -- The end.", 'virtual table'],
    ["select ';', bm25(word) from word where word match 'common' /* never closed", 'virtual table'],
    // SQLite ignores all text after a NUL character, so this query cannot be wrapped in another query.
    ["select rowid, bm25(word) from word where word match 'common'\0", 'virtual table'],
    ['insert into counter values (9223372036854775807), (null)', 'AUTOINCREMENT'],
  ])('fails only its own command: %s', async (sql, cause) => {
    const { app, send } = await sending()
    const good = 'insert into counter values (null)'
    const outcomes = await Promise.all([good, sql, good].map((sql, key) => app.submit(send, { key: String(key), sql })))
    expect(outcomes.map(({ status }) => status)).toEqual(['committed', 'failed', 'committed'])
    expect(await app.deadLetters.list()).toMatchObject([{ code: 'sql-failed', message: expect.stringContaining(cause) }])
  })

  it('is reported as disk-full, not as a failed command, if the file has reached max_page_count', async () => {
    const { app, send } = await sending(['create table page (id integer primary key, bytes blob); pragma max_page_count = 100'])
    expect(await codeOf(app.submit(send, { key: 'a', sql: 'insert into page values (1, zeroblob(1000000))' }))).toBe('disk-full')
  })
})

describe('several failing commands of one key in one batch', () => {
  it('are handled in their order, even if the later failure is detected first', async () => {
    let healed = false
    const n = createNotesApp({
      ...fast,
      retries: 0,
      onDeadLetter: 'block',
      does: ({ value }) => (value === 2 && !healed ? 'throw' : 'accept'),
    })
    await startForTest(n.app)
    const leave = await n.hold()
    // The second command throws in decide(), which identifies it immediately. The first command makes save() fail, and is found
    // only by splitting the batch.
    const dead = nextEvent('headrace:dead-letter')
    const enqueued = [0.5, 2, 3].map((value) => n.app.enqueue(n.batch, { key: 'a', value }))
    await leave()
    const [, second, third] = await Promise.all(enqueued)
    await dead
    const deadLetters = await n.app.deadLetters.list()
    expect(deadLetters.map(({ input }) => JSON.parse(input).value)).toEqual([0.5])
    expect(await n.app.deadLetters.blockedKeys()).toMatchObject([{ key: 'a', retryAt: null, parked: 2 }])
    healed = true
    await n.app.deadLetters.drop(deadLetters[0]?.position ?? 0)
    await Promise.all([second?.outcome(), third?.outcome()])
    expect(n.effects().map(({ value }) => value)).toEqual([2, 3])
  })

  it('block their key one after the other, each as a separate dead letter', async () => {
    const picky = (fails: readonly number[], first: () => void = () => {}) =>
      command('note.run', {
        input: z.object({ key: z.string(), value: z.number() }).refine(({ value }) => !fails.includes(value)),
        key: ({ key }) => key,
        onDeadLetter: 'block',
        run: ({ input }) => {
          if (input.value === 1) first()
          return accept(input.value)
        },
      })
    const dataDir = temporaryFolder()
    // An earlier version of the app accepts the commands and parks them behind their key. The next version has a stricter schema,
    // which refuses two of them.
    const lenient = picky([], () => {
      throw new Error('not yet')
    })
    const before = await startForTest(defineApp({ name: 'notes', commands: [lenient], dataDir, retryBaseMs: 60_000, retryMaxMs: 60_000 }))
    void before.submit(lenient, { key: 'a', value: 1 }).catch(() => undefined)
    await nextEvent('headrace:batch')
    for (let value = 2; value <= 4; value++) await before.enqueue(lenient, { key: 'a', value })
    await before.stop()

    const strict = picky([2, 3])
    const after = await startForTest(defineApp({ name: 'notes', commands: [strict], dataDir, ...fast }))
    await nextEvent('headrace:dead-letter')
    const deadLetters = await after.deadLetters.list()
    expect(deadLetters.map(({ input }) => JSON.parse(input).value)).toEqual([2])
    expect(await after.deadLetters.blockedKeys()).toMatchObject([{ key: 'a', retryAt: null, parked: 2 }])
    // After the first dead letter is dropped, command 3 becomes a dead letter too, and blocks command 4.
    const second = nextEvent('headrace:dead-letter')
    await after.deadLetters.drop(deadLetters[0]?.position ?? 0)
    await second
    expect((await after.deadLetters.list()).map(({ input }) => JSON.parse(input).value)).toEqual([3])
    expect(await after.deadLetters.blockedKeys()).toMatchObject([{ key: 'a', retryAt: null, parked: 1 }])
  })
})
