import { expect, it } from 'vitest'
import { hash32 } from '../../../std/hash.ts'
import { IdIndex } from './id-index.ts'

it('finds every added row and no removed row while the index grows and shrinks', () => {
  const index = new IdIndex()
  const rows = Array.from({ length: 30_000 }, (_, n) => n + 1)
  const hashOf = (row: number): number => hash32(String(row >> 1))
  const found = (): number[] => rows.filter((row) => index.find(hashOf(row)).includes(row))
  for (const row of rows) index.add(hashOf(row), row)
  expect(found()).toEqual(rows)
  for (const row of rows) if (row % 100 !== 0) index.remove(hashOf(row), row)
  expect(found()).toEqual(rows.filter((row) => row % 100 === 0))
})
