/** Tests that the database methods behave on every engine as `databases/contract.ts` specifies. */
import assert from 'node:assert/strict'
import type { Database, ReadDatabase } from '../../../src/databases/contract.ts'
import { codeOf } from '../assertions.ts'
import type { TestRunner } from '../lock/lock-conformance.ts'

/** A database with the empty tables `item` and `pair`, as defined in `test/support/home/harness.ts`. */
export interface DatabaseUnderTest {
  /** Begins a transaction. */
  begin(): Promise<{ readonly database: Database; commit(): Promise<unknown>; abort(): Promise<void> }>
  /** Reads only committed data. */
  readonly reader: ReadDatabase
}

/** Registers a test case that runs on its own database. */
export type OnDatabase = (name: string, run: (subject: DatabaseUnderTest) => Promise<void>) => void

const item = (id: string, n: number | bigint, note: string | null = null) => ({ id, n, note })

export function databaseConformance({ describe }: Pick<TestRunner, 'describe'>, engine: string, onDatabase: OnDatabase): void {
  /** Registers a test case that runs `write` in a transaction, commits the transaction, and then runs `read`. */
  const inTransaction = (
    name: string,
    write: (database: Database) => Promise<void>,
    read: (reader: ReadDatabase) => Promise<void> = async () => undefined,
  ): void =>
    onDatabase(name, async ({ begin, reader }) => {
      const transaction = await begin()
      await write(transaction.database)
      await transaction.commit()
      await read(reader)
    })
  const rows = async (reader: ReadDatabase): Promise<unknown[][]> =>
    (await reader.sql`select id, n, note from item order by id`).map(({ id, n, note }) => [id, n, note])

  describe(`the database methods (${engine})`, () => {
    inTransaction(
      'insert, update, add, upsert and delete sets of rows, and return the row count',
      async (database) => {
        assert.equal(await database.insertMany('item', [item('a', 1), item('b', 2, 'two'), item('c', 3)]), 3)
        assert.equal(await database.insertMany('item', [item('a', 9), item('d', 4)], { onConflict: 'ignore' }), 1)
        assert.equal(
          await database.updateMany('item', 'id', [
            { id: 'a', note: 'first' },
            { id: 'a', note: 'one' },
            { note: null, id: 'b' },
            { id: 'none', note: 'x' },
          ]),
          3,
        )
        assert.equal(
          await database.addMany('item', 'id', [
            { id: 'a', n: 10 },
            { id: 'a', n: -3 },
            { id: 'none', n: 1 },
          ]),
          2,
        )
        assert.equal(await database.upsertMany('item', 'id', [item('c', 30, 'thirty'), item('e', 5)]), 2)
        assert.equal(await database.upsertMany('item', 'id', [item('e', 7, 'added')], { add: ['n'] }), 1)
        assert.equal(await database.deleteIn('item', 'id', ['b', 'none', 'b']), 1)
      },
      async (reader) =>
        assert.deepEqual(await rows(reader), [
          ['a', 8, 'one'],
          ['c', 30, 'thirty'],
          ['d', 4, null],
          ['e', 12, 'added'],
        ]),
    )

    inTransaction('find rows by sets of values, each value once', async (database) => {
      await database.insertMany('item', [item('a', 1), item('b', 2), item('c', 1)])
      assert.deepEqual((await database.selectIn('item', 'n', [1, 1, 7], { columns: ['id'] })).map(({ id }) => id).sort(), ['a', 'c'])
      assert.deepEqual(
        (await database.selectIn('item', 'id', ['b'])).map((row) => ({ ...row })),
        [item('b', 2)],
      )
      assert.deepEqual(await database.selectIn('item', 'note', [null]), [])
    })

    inTransaction('accept composite keys', async (database) => {
      await database.upsertMany(
        'pair',
        ['a', 'b'],
        [
          { a: 'x', b: 1, n: 1 },
          { a: 'x', b: 2, n: 2 },
        ],
      )
      await database.upsertMany('pair', ['a', 'b'], [{ a: 'x', b: 2, n: 5 }], { add: ['n'] })
      assert.equal(await database.updateMany('pair', ['a', 'b'], [{ b: 1, a: 'x', n: 9 }]), 1)
      const found = async (...keys: [string, number][]): Promise<unknown[]> =>
        (
          await database.selectIn(
            'pair',
            ['b', 'a'],
            keys.map(([a, b]) => [b, a]),
            { columns: ['n'] },
          )
        )
          .map(({ n }) => n)
          .sort()
      assert.deepEqual([await found(['x', 2]), await found(['x', 1], ['y', 2], ['x', 1], ['x', 2])], [[7], [7, 9]])
      assert.deepEqual(
        (await database.sql`select a, b, n from pair order by b`).map(({ a, b, n }) => [a, b, n]),
        [
          ['x', 1, 9],
          ['x', 2, 7],
        ],
      )
    })

    inTransaction('do nothing for an empty set of rows', async (database) => {
      assert.deepEqual(
        await Promise.all([
          database.insertMany('item', []),
          database.updateMany('item', 'id', []),
          database.addMany('item', 'id', []),
          database.upsertMany('item', 'id', []),
          database.deleteIn('item', 'id', []),
          database.selectIn('item', 'id', []),
        ]),
        [0, 0, 0, 0, 0, []],
      )
    })

    inTransaction('preserve integers beyond 2^53 exactly', async (database) => {
      const big = 2n ** 60n + 1n
      await database.sql`insert into item (id, n) values ('a', ${big})`
      assert.deepEqual(
        (await database.sql`select n from item`).map(({ n }) => n),
        [big],
      )
      await database.addMany('item', 'id', [{ id: 'a', n: 2 }])
      assert.deepEqual(
        (await database.selectIn('item', 'id', ['a'], { columns: ['n'] })).map(({ n }) => n),
        [big + 2n],
      )
      assert.deepEqual(
        (await database.sql`select n from item where n = ${big + 2n}`).map(({ n }) => n),
        [big + 2n],
      )
    })

    inTransaction('run a query from a query builder with its values bound in order', async (database) => {
      await database.insertMany('item', [item('a', 1, '$1 ?'), item('b', 2), item('c', 3)])
      const ids = async (query: Parameters<Database['run']>[0]): Promise<unknown[]> => (await database.run(query)).map(({ id }) => id)
      assert.deepEqual(await ids({ sql: `select id from item where note = '$1 ?' and n < $2 and n >= $1`, parameters: [1, 2] }), ['a'])
      assert.deepEqual(await ids({ sql: 'select id from item where n > ? /* ? */ and n < ?', params: [1, 3] }), ['b'])
      assert.deepEqual(await ids({ sql: 'select id from item where n = 3', params: [] }), ['c'])
      assert.equal(await codeOf(database.run({ sql: 'select id from item where n = ?', params: [1, 2] })), 'statement-refused')
    })

    inTransaction('bind values as parameters and never interpolate them', async (database) => {
      const hostile = "'); drop table item; -- 日本 🦜"
      await database.insertMany('item', [item('a', 1, hostile)])
      assert.deepEqual(
        (await database.sql`select note from item where note = ${hostile}`).map(({ note }) => note),
        [hostile],
      )
    })

    onDatabase('refuse invalid calls without changing anything', async ({ begin, reader }) => {
      const cases: ((database: Database) => Promise<unknown>)[] = [
        (database) => database.insertMany('item', [item('a', 1), { id: 'b', n: 1 }]),
        (database) => database.insertMany('item', [{ id: 'a', n: undefined as never, note: null }]),
        (database) => database.updateMany('item', 'id', [{ n: 1 }]),
        (database) => database.insertMany('item; drop table item', [item('a', 1)]),
        (database) => database.insertMany('item', [{ 'id" ': 'a' }]),
        (database) => database.selectIn('item', 'id; --', ['a']),
        (database) => database.selectIn('item', 'nosuch', ['nosuch']),
        (database) => database.deleteIn('item', 'nosuch', ['nosuch']),
        (database) => database.insertMany('headrace_fence', [{ scope: 'x' }]),
        (database) => database.sql`delete from headrace_fence`,
        (database) => database.sql`commit`,
        (database) => database.sql`/* harmless */ rollback`,
        (database) => database.sql`drop table item`,
        (database) => database.sql`selec 1`,
      ]
      for (const [index, run] of cases.entries()) {
        const transaction = await begin()
        const code = await codeOf(run(transaction.database))
        await transaction.abort()
        assert.ok(code === 'sql-failed' || code === 'statement-refused', `case ${index + 1}: ${code}`)
      }
      assert.deepEqual(await rows(reader), [])
    })

    onDatabase('of a reader refuse writes and see only committed data', async ({ begin, reader }) => {
      assert.equal(await codeOf(reader.sql`insert into item (id, n) values ('a', 1)`), 'statement-refused')
      const transaction = await begin()
      await transaction.database.insertMany('item', [item('a', 1)])
      assert.deepEqual(await reader.selectIn('item', 'id', ['a']), [])
      await transaction.commit()
      assert.deepEqual(
        (await reader.selectIn('item', 'id', ['a'])).map((row) => ({ ...row })),
        [item('a', 1)],
      )
    })
  })
}
