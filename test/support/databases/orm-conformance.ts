/**
 * Tests the database methods on tables such as an ORM creates: tables with a surrogate id and a natural key, tables
 * with generated ids, and tables in other schemas.
 */
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { Database, Row } from '../../../src/databases/contract.ts'
import type { Participant } from '../../../src/databases/participant-contract.ts'

type Opened = Pick<Participant, 'begin' | 'close' | 'reader'>

export interface OrmUnderTest {
  /**
   * Returns a participant whose database has the following empty tables, and the name of the schema that contains
   * `Invoice`:
   *
   * - `stat (id text primary key, name text unique, calls int, created int)`
   * - `sale (id: a number that the database generates, code text unique, note text)`
   * - `token (id: a random string that the database generates, code text unique, note text)`
   * - `member (id as in sale, mail text, visits int, deleted int, unique (mail) where deleted is null)`
   * - `address (id as in sale, mail text, visits int, main int default 0, unique (mail) where main = 1)`
   * - `box (id as in sale, owner text, n int, unique (owner) where n < 3)`
   * - `phone (id as in sale, owner text, home int, work int, n int, unique (owner) where home = 1, unique (owner) where
   *   work = 1)`
   * - `<schema>.Invoice (id as in sale, "invoiceNumber" text unique, "State": 'OPEN' or 'PAID', cents int)`
   */
  open(): Promise<{ readonly participant: Opened; readonly schema: string }>
  readonly lacks?: readonly ('partial indexes' | 'SQL' | 'further unique keys')[]
}

const stat = (id: string, name: string, created: number, calls = 1): Row => ({ id, name, calls, created })
const sorted = (rows: readonly Row[], by: string): Row[] =>
  rows.map((row) => ({ ...row })).sort((left, right) => String(left[by]).localeCompare(String(right[by])))

export function ormConformance(engine: string, { open, lacks = [] }: OrmUnderTest): void {
  describe(`tables created by an ORM (${engine})`, () => {
    let participant: Opened
    let schema: string
    let branches = 0
    beforeAll(async () => {
      ;({ participant, schema } = await open())
    }, 60_000)
    afterAll(() => participant?.close())

    /** Runs `run` in a branch and then aborts the branch, so the tables are empty again afterwards. */
    const withRollback = async <T>(run: (database: Database) => Promise<T>): Promise<T> => {
      const branch = await participant.begin({
        gid: `orm_${process.pid}_${Date.now().toString(36)}_${branches++}`,
        statementTimeoutMs: 20_000,
      })
      try {
        return await run(branch.database)
      } finally {
        await branch.abort()
      }
    }
    const test = (name: string, run: (database: Database) => Promise<void>, needs?: (typeof lacks)[number]): void => {
      if (needs !== undefined && lacks.includes(needs)) it.skip(`${name} (not applicable: the engine has no ${needs})`, () => {})
      else it(name, () => withRollback(run))
    }

    test('an upsert by a natural key does not change the primary key of an existing row', async (database) => {
      await database.upsertMany('stat', 'name', [stat('1', 'a', 10)])
      expect(await database.upsertMany('stat', 'name', [stat('2', 'a', 20)], { add: ['calls'] })).toBe(1)
      expect(
        await database.upsertMany('stat', 'name', [stat('3', 'b', 30), stat('4', 'a', 40), stat('5', 'b', 50)], { add: ['calls'] }),
      ).toBe(3)
      expect(sorted(await database.selectIn('stat', 'name', ['a', 'b']), 'id')).toEqual([stat('1', 'a', 40, 3), stat('3', 'b', 50, 2)])
    })

    test('insertOnly columns are written only by the row that first inserts a key', async (database) => {
      const options = { insertOnly: ['id', 'created'] }
      await database.upsertMany('stat', 'name', [stat('1', 'a', 10)], options)
      await database.upsertMany('stat', 'name', [stat('2', 'b', 20, 2), stat('3', 'a', 30, 3), stat('4', 'b', 40, 4)], options)
      const nothingToChange = { insertOnly: ['calls', 'created'] }
      expect(await database.upsertMany('stat', 'name', [stat('5', 'a', 50), stat('6', 'c', 60), stat('7', 'c', 70)], nothingToChange)).toBe(
        1,
      )
      expect(sorted(await database.selectIn('stat', 'name', ['a', 'b', 'c']), 'id')).toEqual([
        stat('1', 'a', 10, 3),
        stat('2', 'b', 20, 4),
        stat('6', 'c', 60),
      ])
    })

    it('refuses an insertOnly column that the rows lack or that is also in add, and an unknown column in returning', async () => {
      const upsert = (options: object) => withRollback((database) => database.upsertMany('stat', 'name', [stat('1', 'a', 1)], options))
      await expect(upsert({ insertOnly: ['createdAt'] })).rejects.toThrow("insertOnly names 'createdAt'")
      await expect(upsert({ insertOnly: ['calls'], add: ['calls'] })).rejects.toThrow('Both add and insertOnly')
      if (!lacks.includes('SQL')) await expect(upsert({ returning: ['nosuch'] })).rejects.toMatchObject({ code: 'sql-failed' })
    })

    it.each([
      ['with columns to change', { add: ['calls'] }],
      ['with none', { insertOnly: ['calls', 'created'] }],
    ])("an upsert fails if a row violates a unique key other than the upsert's key: %s", async (_, options) => {
      const rows = ['a', 'b', 'c', 'd', 'e'].map((name) => stat(name === 'd' ? 'old' : name, name, 2))
      const upsert = withRollback(async (database) => {
        await database.insertMany('stat', [stat('old', 'other', 1)])
        await database.upsertMany('stat', 'name', rows, options)
      })
      await expect(upsert).rejects.toThrow(/duplicate|unique|has a row with this key/i)
    })

    test('an upsert updates the row that matches its key, even if the input has the id of another row', async (database) => {
      await database.insertMany('stat', [stat('1', 'a', 10), stat('2', 'b', 20)])
      expect(await database.upsertMany('stat', 'name', [stat('3', 'c', 30), stat('1', 'b', 40)], { add: ['calls'] })).toBe(2)
      expect(await database.upsertMany('stat', 'name', [stat('1', 'b', 50)], { insertOnly: ['calls', 'created'] })).toBe(0)
      const all = await database.selectIn('stat', 'name', ['a', 'b', 'c'])
      expect(sorted(all, 'id')).toEqual([stat('1', 'a', 10), stat('2', 'b', 40, 2), stat('3', 'c', 30)])
    })

    test(
      'rows are applied one by one if their sum moves a row out of a partial index, or several indexes cover them',
      async (database) => {
        const options = { add: ['n'], returning: ['n'] }
        const boxes = [0, 1, 1, 1, 2].map((n) => ({ owner: 'ann', n }))
        expect(await database.upsertMany('box', 'owner', boxes, options)).toEqual([3, 3, 3, 3, 2].map((n) => ({ n })))
        expect(await database.upsertMany('box', 'owner', boxes, { add: ['n'] })).toBe(5)
        const phones = [0, 1].map((work) => ({ owner: 'ann', home: 1, work, n: 1 }))
        expect(await database.upsertMany('phone', 'owner', phones, options)).toEqual([{ n: 2 }, { n: 2 }])
      },
      'partial indexes',
    )

    for (const table of ['sale', 'token']) {
      /** Asserts that each returned id belongs to the row that has the note at the same position in `notes`. */
      const expectOwn = async (database: Database, returned: readonly (Row | null)[], notes: readonly (string | null)[]): Promise<void> => {
        const ids = returned.map((row) => row?.['id'] ?? null)
        const found = new Map((await database.selectIn(table, 'id', ids)).map(({ id, note }) => [id, note]))
        expect(ids.map((id) => found.get(id) ?? null)).toEqual(notes)
      }

      test(`an insert returns the generated id of each row: ${table}`, async (database) => {
        // On every engine, the 950 rows need more than one statement.
        for (const count of [0, 1, 2, 950]) {
          const notes = Array.from({ length: count }, (_, at) => `${count - at}`)
          const rows = notes.map((note) => ({ note }))
          await expectOwn(database, await database.insertMany(table, rows, { returning: ['id'] }), notes)
        }
        const coded = ['z', 'a', 'm'].map((code) => ({ code, note: code }))
        expect(await database.insertMany(table, coded, { returning: ['note', 'code'] })).toEqual(coded)
      })

      test(
        `an insert returns null for a row that it skips because of a conflict: ${table}`,
        async (database) => {
          const options = { onConflict: 'ignore', returning: ['id'] } as const
          await database.insertMany(table, [{ code: 'old', note: 'old' }])
          expect(await database.insertMany(table, [{ code: 'old', note: 'alone' }], options)).toEqual([null])
          for (const codes of [
            ['b', 'old', 'a', 'b', 'c'],
            [null, 'old', 'd', 'd', null],
          ]) {
            const rows = codes.map((code, at) => ({ code, note: `${at}` }))
            await expectOwn(database, await database.insertMany(table, rows, options), ['0', null, '2', null, '4'])
          }
        },
        'further unique keys',
      )

      test(`an upsert returns the final state of the inserted or updated row for each input row: ${table}`, async (database) => {
        const [old] = await database.upsertMany(table, 'code', [{ code: 'old', note: 'old' }], { returning: ['id'] })
        const rows = ['b', null, 'old', 'a', 'b', null].map((code, at) => ({ code, note: `${at}` }))
        const returned = await database.upsertMany(table, 'code', rows, { returning: ['id', 'note'] })
        const notes = ['4', '1', '2', '3', '4', '5']
        await expectOwn(database, returned, notes)
        expect([returned.map(({ note }) => note), returned[2]?.['id']]).toEqual([notes, old?.['id']])
        const keys = ['new', 'old', 'new', 'b'].map((code) => ({ code }))
        const ids = await database.upsertMany(table, 'code', keys, { returning: ['id'] })
        const made = await database.selectIn(table, 'code', ['new'], { columns: ['id'] })
        expect(ids).toEqual([...made, old, ...made, { id: returned[0]?.['id'] }])
      })
    }

    test(
      'an upsert can use a partial unique index as its key, and does not change rows outside that index',
      async (database) => {
        const member = (visits: number, deleted: number | null): Row => ({ mail: 'ann', visits, deleted })
        await database.insertMany('member', [member(1, 5)])
        await database.upsertMany('member', 'mail', [{ mail: 'ann', visits: 2 }], { add: ['visits'] })
        await database.upsertMany(
          'member',
          'mail',
          [
            { mail: 'ann', visits: 4 },
            { mail: 'ann', visits: 8 },
          ],
          { add: ['visits'] },
        )
        const rows = [member(16, null), member(32, 6), member(64, null), member(128, 6)]
        const returned = await database.upsertMany('member', 'mail', rows, { add: ['visits'], returning: ['visits'] })
        expect(returned.map(({ visits }) => visits)).toEqual([94, 32, 94, 128])
        const all = await database.selectIn('member', 'mail', ['ann'], { columns: ['mail', 'visits', 'deleted'] })
        expect(sorted(all, 'visits')).toEqual([member(1, 5), member(128, 6), member(32, 6), member(94, null)])
        // The column `main` defaults to 0, so these rows are not covered by the partial index.
        await database.upsertMany(
          'address',
          'mail',
          [1, 2].map((visits) => ({ mail: 'ann', visits })),
        )
        await database.upsertMany(
          'address',
          'mail',
          [3, 4].map((visits) => ({ mail: 'ann', visits, main: 1 })),
        )
        expect(sorted(await database.selectIn('address', 'mail', ['ann']), 'visits').map(({ visits }) => visits)).toEqual([1, 2, 4])
      },
      'partial indexes',
    )

    test('every database method accepts a table in another schema, and names in mixed case', async (database) => {
      const table = `${schema}.Invoice`
      const invoice = (invoiceNumber: string, State: string, cents: number): Row => ({ invoiceNumber, State, cents })
      expect(await database.insertMany(table, [invoice('a', 'OPEN', 1), invoice('b', 'OPEN', 2)], { returning: ['id'] })).toHaveLength(2)
      const again = [invoice('c', 'OPEN', 3), invoice('c', 'PAID', 4)]
      expect(await database.upsertMany(table, 'invoiceNumber', again, { add: ['cents'], returning: ['cents'] })).toEqual([
        { cents: 7 },
        { cents: 7 },
      ])
      expect(await database.updateMany(table, 'invoiceNumber', [invoice('a', 'OPEN', 5), invoice('a', 'PAID', 10)])).toBe(2)
      expect(await database.addMany(table, 'State', [{ State: 'PAID', cents: 100 }])).toBe(2)
      expect(await database.deleteIn(table, 'State', ['OPEN'])).toBe(1)
      const keys = ['a', 'b', 'c'].map((number) => [number, 'PAID'])
      const found = await database.selectIn(table, ['invoiceNumber', 'State'], keys, { columns: ['invoiceNumber', 'State', 'cents'] })
      expect(sorted(found, 'invoiceNumber')).toEqual([invoice('a', 'PAID', 110), invoice('c', 'PAID', 107)])
      expect(await participant.reader.selectIn(table, 'invoiceNumber', ['a'])).toEqual([])
    })

    test(
      'sql and run accept a list between the parentheses of IN, including an empty list',
      async (database) => {
        await database.insertMany('stat', [stat('a', "it's, {odd}", 1), stat('b', 'b', 2), { ...stat('c', 'c', 3), name: null }])
        const ids = async (rows: Promise<Row[]>): Promise<string> =>
          (await rows)
            .map(({ id }) => id)
            .sort()
            .join('')
        expect(await ids(database.sql`select id from stat where name in (${["it's, {odd}", 'x', null]}) or created IN( ${[3n]} )`)).toBe(
          'ac',
        )
        expect(await ids(database.sql`select id from stat where calls = ${1} and created not in (${[1, 5, 6]}) and id <> ${'c'}`)).toBe('b')
        expect(await ids(database.sql`select id from stat where name in (${[]}) or id = ${'b'}`)).toBe('b')
        expect(await ids(database.sql`select id from stat where name not in (${[]})`)).toBe('abc')
        expect(await ids(database.sql`select id from stat where not name in (${[]}) and not (name in (${[]}))`)).toBe('abc')
        expect(await ids(database.run({ sql: 'select id from stat where id in ($2) and created > $1', parameters: [1, ['a', 'b']] }))).toBe(
          'b',
        )
        const longest = Array.from({ length: 16_000 }, (_, at) => at + 2)
        expect(await ids(database.sql`select id from stat where created in (${longest})`)).toBe('bc')
        expect(await participant.reader.sql`select id from stat where id in (${['a', 'b']})`).toEqual([])
      },
      'SQL',
    )

    it('refuses a list that is too long, is not alone between the parentheses of IN, or contains another list', async () => {
      const { reader } = participant
      await expect(reader.sql`select id from stat where created in (${Array(16_001).fill(1)})`).rejects.toThrow('the maximum is 16000')
      await expect(reader.sql`select id from stat where id in (${'a'}, ${['b']})`).rejects.toThrow('alone between the brackets')
      await expect(reader.sql`select id from stat where id <> ${['a', 'b']}`).rejects.toThrow('alone between the brackets')
      if (!lacks.includes('SQL'))
        await expect(reader.sql`select id from stat where id in (${[['a']] as never})`).rejects.toThrow('is a list')
    })
  })
}
