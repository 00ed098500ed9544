/**
 * Type tests for `undefined` as a column value. The columns are declared as ORMs do, with `| undefined`, which is how a project
 * without `exactOptionalPropertyTypes` sees every optional property.
 */
import { it } from 'vitest'
import type { Comparison, FindOptions, Row, TableReader, TableWriter, Where } from '../entries/index.ts'

interface Bid {
  id: number
  cents?: number | undefined
  state?: 'open' | 'won' | null | undefined
}

declare const bids: TableWriter<Bid, 'id', Bid>
declare const cents: number | undefined

it('refuses a value that may be undefined', () => {
  // @ts-expect-error
  bids.insert({ id: 1, cents: undefined })
  // @ts-expect-error
  bids.upsert({ id: 1, cents, state: 'won' })
  // @ts-expect-error
  bids.update(1, { cents })
  // @ts-expect-error
  bids.add(1, { cents })
})

it('accepts optional properties, unions, untyped values and type parameters', () => {
  void ((bid: Bid, isWon: boolean, column: 'cents' | 'state', json: ReturnType<typeof JSON.parse>) => {
    ;[bid].forEach(bids.insert, bids)
    bids.insert(bid)
    bids.upsert({ ...bid, state: null }, { add: ['cents'] })
    bids.update(1, isWon ? { state: 'won' } : { cents: 1 })
    bids.update(1, { ...(isWon && { cents: 1 }), [column]: null })
    bids.update(1, { cents: json })
    bids.update(1, json)
  })
  void (<R extends Bid, Cents extends number>(rows: TableWriter<R, 'id'>, row: R, changes: Partial<Omit<R, 'id'>>, cents: Cents) => {
    rows.insert(row)
    rows.update(row.id, changes)
    rows.update(row.id, row as Partial<R>)
    bids.insert(row)
    bids.add(1, { cents })
  })
})

it('refuses a condition that may be undefined, or that is empty', async () => {
  const loose = bids as unknown as TableReader<Row, 'id'>
  // @ts-expect-error
  await bids.find({ cents })
  // @ts-expect-error
  await bids.find({ id: 1, cents }, { limit: 1 })
  // @ts-expect-error
  await bids.count({ cents })
  // @ts-expect-error
  await bids.find({ cents: { gte: cents } })
  // @ts-expect-error
  await bids.count({ id: { gt: 1 }, cents: { gte: 1, lt: cents } })
  // @ts-expect-error
  await bids.find({ cents: {} })
  // @ts-expect-error
  await bids.count({ id: { gt: 1 }, cents: {} })
  // @ts-expect-error
  await loose.find({ cents: {} })
  // @ts-expect-error
  await bids.find({ id: 1, cent: 1 })
  // @ts-expect-error
  await bids.find({ cents: { gt: 1, lss: 2 } })
  // @ts-expect-error
  await bids.find({}, { limit: 1, after: await bids.get(1) })
})

it('accepts conditions that are optional, unions, untyped or of a type parameter', () => {
  void ((where: Where<Bid>, range: Comparison<number>, isWon: boolean, options?: FindOptions<Bid, 'id'>) => [
    [where].map(bids.find, bids) satisfies Promise<Bid[]>[],
    Array.from([{ id: 1 }], bids.find),
    bids.find(where, options),
    bids.find({ ...where, id: range }),
    bids.find(isWon ? { state: 'won' } : { cents: { gt: 1 } }),
    bids.find({ id: isWon ? { gt: 1 } : { lt: 1 }, cents: isWon ? 1 : { in: [1] }, state: { not: null } }),
    bids.count({ cents: { gt: 0, ...(cents !== undefined && { lt: cents }) } }),
    bids.count(isWon ? where : undefined),
    bids.count({}),
    bids.count(),
  ])
  void ((rows: TableReader<Row, 'id'>, row: Row, column: string, json: ReturnType<typeof JSON.parse>) => [
    rows.find(row),
    rows.find({ [column]: 1 }),
    rows.find({ at: new Date(), bytes: new Uint8Array(), cents: { gte: json }, state: json }),
    rows.find(json),
  ])
  void (<R extends Bid, Cents extends number>(rows: TableReader<R, 'id'>, where: Where<R>, some: Partial<R>, cents: Cents) => [
    rows.find(where),
    rows.count(some),
    bids.find({ cents, id: { gt: cents } }),
  ])
  void (<R extends Bid>(rows: TableReader<R, 'id'>, where: { [Column in keyof R]?: NonNullable<R[Column]> }) => rows.find(where))
})
