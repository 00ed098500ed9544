/**
 * Type tests for `undefined` as a column value. The columns are declared as ORMs do, with `| undefined`, which is how a project
 * without `exactOptionalPropertyTypes` sees every optional property.
 */
import { it } from 'vitest'
import type { TableWriter } from '../index.ts'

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
    bids.insert(row)
    bids.add(1, { cents })
  })
})
