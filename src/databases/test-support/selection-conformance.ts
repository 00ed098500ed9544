/** Tests that selections give the rows that the engine's own sort gives, and that a locked list has existed. */
import fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import type { Engine } from '../../../test/support/tables.ts'
import { repeatCount } from '../../../test/support/tiers.ts'
import { testSeed } from '../../testing/random-seed.ts'
import type { Row } from '../contract.ts'
import type { Condition, Operator, Selection } from '../selection-contract.ts'
import { countEach, selectEach } from '../sql/selections.ts'
import type { NonNull } from '../table-contract.ts'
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

export function selectionConformance(engine: Engine): void {
  describe('selections', () => {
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
      await fc.assert(property, { seed: testSeed, numRuns: repeatCount({ some: 12, all: 300 }) })
    })

    it.each(['', 'indexed'])('compare values exactly, also if they are finer than their %s column', async (indexed) => {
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
