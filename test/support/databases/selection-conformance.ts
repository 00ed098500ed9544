/** Tests that selections give the rows that the engine's own sort gives, and that a locked list has existed. */
import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import type { Engine } from '../tables.ts'
import { repeatCount } from '../tiers.ts'
import { withMicroseconds } from '../../../src/std/precise-dates.ts'
import { testSeed } from '../random-seed.ts'
import type { Row } from '../../../src/databases/contract.ts'
import type { Condition, Operator, Selection } from '../../../src/databases/selection-contract.ts'
import { compareRanks } from '../../../src/databases/sql/ranks.ts'
import { countEach, selectEach } from '../../../src/databases/sql/selections.ts'
import type { CatalogHandle, NonNull } from '../../../src/databases/table-contract.ts'
import { openShop } from './value-conformance.ts'

export const where = (column: string, operator: Operator, ...values: NonNull[]): Condition => ({ column, operator, values })

/** A minus before a column of `order` means descending. */
export const selectionOf = (conditions: Condition[], order: string[] = ['id'], limit = 100, after: Row | null = null): Selection => ({
  conditions,
  order: order.map((name) => ({ column: name.replace('-', ''), isDescending: name.startsWith('-') })),
  limit,
  after,
})

const idsOf = (rows: readonly Row[]): unknown[] => rows.map(({ id }) => id)
const at = (time: string): Date => new Date(`2026-03-01T10:00:${time}Z`)

const texts = fc.string({ unit: fc.constantFrom(...'aaB _1\té\uff5e😀'), maxLength: 3 })
const decimals = fc.oneof(
  fc.constantFrom<NonNull>(0, '-0.0', 0.1, '0.10', 1.005, '9', '10', '-10.5', 2 ** 53 - 1, 2n ** 53n, 2n ** 53n + 1n, '0.0000001'),
  fc.nat(20).map((n) => `0.1000000000000000${n}`),
)
const integers = fc.oneof(fc.integer({ min: -3, max: 12 }), fc.bigInt(2n ** 53n - 3n, 2n ** 53n + 3n), fc.nat(12).map(String))
const times = fc
  .constantFrom('00', '00.4', '00.6', '01', '00.000001', '00.000999', '00.001')
  .map((time) => withMicroseconds(at(time), time))
const days = fc.constantFrom<NonNull>('2026-03-01', '2026-03-02', '1999-12-31', new Date('2026-03-01'), at('00'))
const bytes = fc.array(fc.constantFrom(0, 32, 97, 200), { minLength: 1, maxLength: 3 }).map((list) => Uint8Array.from(list))
const doubles = fc.oneof(fc.double({ min: -1e6, max: 1e6, noNaN: true }), fc.constantFrom(0, 0.1, 0.3, 0.1 + 0.2))

/** Column types, with values to store and to compare. False means that the type must have no rank. */
const rankedTypes: Record<Engine, [type: string, values: fc.Arbitrary<NonNull>, isRanked?: false][]> = {
  postgres: [
    ['bigint', integers],
    ['numeric', decimals],
    ['numeric(20, 2)', decimals],
    ['float8', doubles],
    ['boolean', fc.boolean()],
    ['timestamptz', times],
    ['timestamp(0)', times],
    ['date', days],
    ['uuid', fc.mixedCase(fc.uuid())],
    ['bytea', bytes],
    ['text', texts],
    ['varchar(9) collate "POSIX"', texts],
    ['size', fc.constantFrom('small', 'medium', 'large')],
    ['text collate "und-x-icu"', texts, false],
  ],
  mariadb: [
    ['bigint', integers],
    ['decimal(40, 20)', decimals],
    ['decimal(20, 2)', decimals],
    ['double', doubles],
    ['boolean', fc.boolean()],
    ['datetime(6)', times],
    ['timestamp null', times],
    ['date', days],
    ['varbinary(9)', bytes],
    ['binary(3)', bytes],
    [
      'blob',
      fc.oneof(
        bytes,
        bytes.map((end) => Uint8Array.from([...Array(2_000).fill(97), ...end])),
      ),
    ],
    ['varchar(9) collate utf8mb4_bin', texts],
    ['char(9) collate utf8mb4_bin', texts],
    ['varchar(9) collate utf8mb4_general_ci', texts, false],
  ],
  sqlite: [
    ['int', fc.oneof(integers, texts, fc.boolean())],
    ['decimal(20, 2)', decimals],
    ['real', doubles],
    ['datetime', fc.oneof(times, days, integers)],
    ['text', fc.oneof(texts, times)],
    ['blob', bytes],
    ['text collate nocase', texts, false],
  ],
}

export function selectionConformance(engine: Engine): void {
  describe('selections', () => {
    it('compare values as their ranks do', async () => {
      const columns = rankedTypes[engine]
      const size = "create type size as enum ('small', 'large'); alter type size add value 'medium' before 'large';"
      const { committed, handle } = await openShop(
        engine,
        `${engine === 'postgres' ? size : ''} create table if not exists bid (id integer primary key, ${columns.map(([type], index) => `c${index} ${type}`).join(', ')})`,
      )
      const numRuns = repeatCount({ some: 25, all: 35 })
      const samples = await Promise.all(columns.map(([, values]) => fc.sample(values, { seed: testSeed, numRuns: 2 * numRuns })))
      await committed(async (shop) => {
        const rowAt = (id: number): Row => Object.fromEntries([['id', id], ...samples.map((values, index) => [`c${index}`, values[id]])])
        await shop.insertMany(
          'bid',
          Array.from({ length: numRuns }, (_, id) => rowAt(id)),
        )
        const schema = await (handle as CatalogHandle).tableCatalog?.describe(shop, 'bid')
        for (const [index, [type, , isRanked = true]] of columns.entries()) {
          const column = `c${index}`
          const rankOf = (value: unknown) => schema?.columns.get(column)?.type.rank?.(value as NonNull) ?? null
          const read = async (selections: Selection[]): Promise<Row[][]> => {
            const lists = await selectEach(shop, 'bid', selections, { lock: false, rowKey: ['id'], columns: ['id', column] })
            return lists.map((rows) => rows.filter((row) => rankOf(row[column]) !== null))
          }
          const [sorted = []] = await read([selectionOf([], [column, 'id'], numRuns)])
          const compare = (row: Row, value: unknown): number => compareRanks(rankOf(row[column]) ?? 0, rankOf(value) ?? 0)
          expect([type, sorted.length > 0]).toEqual([type, isRanked])
          expect(sorted, type).toEqual([...sorted].sort((a, b) => compare(a, b[column]) || Number(a['id']) - Number(b['id'])))
          const bounds = samples[index]?.filter((value) => rankOf(value) !== null) ?? []
          for (const [operator, sign] of [
            ['<', -1],
            ['=', 0],
          ] as const) {
            const lists = await read(bounds.map((bound) => selectionOf([where(column, operator, bound)], [column, 'id'], numRuns)))
            for (const [at, bound] of bounds.entries())
              expect(lists[at], `${type} ${operator} ${bound}`).toEqual(sorted.filter((row) => compare(row, bound) === sign))
          }
        }
      })
    })

    it('continue a list after any row, with nulls and mixed directions', async () => {
      const rows = Array.from(
        { length: 36 },
        (_, id) => `(${id}, ${id % 2}, ${[1, 2, null][id % 3]}, ${["'a'", "'B'", null, "'b'"][(id >> 1) % 4]}, ${id % 5})`,
      )
      const { committed, participant } = await openShop(
        engine,
        `create table if not exists bid (id integer primary key, lot int not null, a int, b varchar(5), c int not null);
        create index by_a on bid (lot, a, b); insert into bid values ${rows.join(', ')}`,
      )
      const orders = fc.tuple(fc.shuffledSubarray(['id', 'lot', 'a', 'b', 'c']), fc.array(fc.boolean(), { minLength: 5, maxLength: 5 }))
      const property = fc.asyncProperty(orders, fc.nat(1), fc.boolean(), async ([columns, directions], lot, lock) => {
        const order = [...new Set([...columns, 'id'])].map((column, index) => (directions[index] ? `-${column}` : column))
        const sql = `select * from bid order by ${order.map((each) => each.replace(/-(.*)/, '$1 desc')).join(', ')}`
        const all = await participant.reader.run({ sql, params: [] })
        // Cursors of one call must have their nulls in the same columns. Half of the calls have cursors from another lot.
        const shapeOf = (row: Row): string => `${row['a'] === null} ${row['b'] === null} ${row['lot']}`
        for (const shape of new Set(all.map(shapeOf))) {
          const cursors = all.filter((row) => shapeOf(row) === shape)
          const selections = cursors.map((after, index) => selectionOf([where('lot', '=', lot)], order, index + 2, after))
          const options = { lock, rowKey: ['id'] }
          const lists = await (lock
            ? committed((shop) => selectEach(shop, 'bid', selections, options))
            : selectEach(participant.reader, 'bid', selections, options))
          const rest = cursors.map((after) => all.slice(all.indexOf(after) + 1).filter((row) => row['lot'] === lot))
          expect(lists).toEqual(rest.map((list, index) => list.slice(0, index + 2)))
        }
      })
      await fc.assert(property, { seed: testSeed, numRuns: repeatCount({ some: 12, all: 35 }) })
    })

    const reason = engine === 'sqlite' ? ' (not applicable: SQLite has no row locks)' : ''
    it.skipIf(reason !== '')(`never return a locked list that did not exist, whatever changes while they wait${reason}`, async () => {
      const { committed, runExternal, rowsOf } = await openShop(
        engine,
        'create table if not exists bid (id integer primary key, amount int not null); create index by_amount on bid (amount)',
      )
      const waiting =
        engine === 'postgres'
          ? 'select 1 from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))'
          : "select 1 from information_schema.processlist where db = database() and info like 'select t.*%'"
      const changes = [
        ['update bid set amount = 99 where id = 2', 'select 1'],
        ['update bid set amount = 99 where id = 2', 'update bid set amount = 5 where id = 3'],
        ['delete from bid where id = 2', 'insert into bid values (2, 5)'],
      ]
      for (const [before = '', meanwhile = ''] of changes) {
        for (const sql of ['delete from bid', 'insert into bid values (1, 10), (2, 20), (3, 30), (4, 40)', 'begin']) await runExternal(sql)
        await runExternal(before)
        const selections = [2, 1].map((limit) => selectionOf([where('amount', '>', 0)], ['amount', 'id'], limit))
        const read = committed((shop) => selectEach(shop, 'bid', selections, { lock: true, rowKey: ['id'] })).then(
          ([rows = []]) => idsOf(rows),
          (error: { code: string }) => error.code,
        )
        await expect.poll(() => rowsOf(waiting), { timeout: 10_000 }).toHaveLength(1)
        // The process list of MySQL shows that the statement has started, but not that it waits for a row.
        await new Promise((resolve) => setTimeout(resolve, 20))
        for (const sql of [meanwhile, 'commit']) await runExternal(sql)
        const current = (await rowsOf('select id from bid order by amount limit 2')).flat()
        expect(await read).toEqual(engine === 'postgres' ? 'row-locked' : current)
      }
    })

    it.each(['', 'indexed '])('compare values exactly, also if they are finer than their %scolumn', async (indexed) => {
      const time = { sqlite: 'text', postgres: 'timestamptz(0)', mariadb: 'timestamp null' }[engine]
      const columns = ['n', 'price', 'code', 'made', 'day', 'big']
      const { committed } = await openShop(
        engine,
        `create table if not exists bid (id integer primary key, n int, price decimal(10, 2), code varchar(2), made ${time}, day date, big bigint);
        ${indexed && columns.map((column) => `create index by_${column} on bid (${column})`).join(';')}`.replace(/;\s*$/, ''),
      )
      const big = 2n ** 60n
      const rows: Row[] = [
        { id: 1, n: 1, price: '10.00', code: 'ab', made: at('00'), day: '2026-03-01', big },
        { id: 2, n: 2, price: '10.01', code: 'ac', made: at('01'), day: '2026-03-02', big: big + 1n },
        { id: 3, ...Object.fromEntries(columns.map((column) => [column, null])) },
      ]
      const between: [string, NonNull][] = [
        ['price', '10.005'],
        ['price', 10.001],
        ['code', 'abz'],
        ['made', at('00.400')],
        ['made', at('00.600')],
        ['day', at('00')],
        ...(engine === 'postgres' ? [] : [['n', 1.5] as [string, NonNull]]),
      ]
      const cases: [Condition[], number[]][] = [
        ...between.flatMap(([column, value]) =>
          (['<', '<=', '>', '>='] as const).map((operator): [Condition[], number[]] => [
            [where(column, operator, value)],
            [operator[0] === '<' ? 1 : 2],
          ]),
        ),
        [[], [1, 2, 3]],
        [[where('n', '<', 2 ** 40)], [1, 2]],
        [
          [where('made', '>', new Date(-1e12)), where('made', '<', new Date(1e13))],
          [1, 2],
        ],
        [[where('big', '>', big)], [2]],
        [[where('big', '=', big + 1n)], [2]],
        [[where('price', '=', '10.005')], []],
        [[where('price', '<>', '10.005')], [1, 2]],
        [[where('code', '<>', 'ab')], [2]],
        [[where('code', 'in', 'abz', 'ac', '"\\')], [2]],
        [[where('made', 'in', at('00'), at('00.600'))], [1]],
        [[where('n', 'in')], []],
        [[where('n', 'is null')], [3]],
        [[where('n', 'is not null'), where('big', 'in', big, 5)], [1]],
      ]
      await committed(async (shop) => {
        await shop.insertMany('bid', rows)
        for (const [conditions, ids] of cases)
          for (const count of [1, 2]) {
            const selections = new Array<Selection>(count).fill(selectionOf(conditions))
            const [lists, counts] = await Promise.all([
              selectEach(shop, 'bid', selections, { lock: true, rowKey: ['id'] }),
              countEach(shop, 'bid', selections, { waitsForWriters: count === 1 }),
            ])
            expect([conditions, lists.map(idsOf), counts]).toEqual([
              conditions,
              selections.map(() => ids),
              selections.map(() => ids.length),
            ])
          }
        const lists = [[], [1], [2, 1]].map((ids) => selectionOf([where('id', 'in', ...ids)], ['-id'], ids.length === 1 ? 0 : 1))
        expect(await selectEach(shop, 'bid', lists, { lock: true, rowKey: ['id'], columns: ['n'] })).toEqual([[], [], [{ n: 2 }]])
      })
    })
  })
}
