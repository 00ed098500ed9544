import { DatabaseSync } from 'node:sqlite'
import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { readChangeset, withInserts } from './changeset.ts'

function recorded(): Uint8Array {
  const database = new DatabaseSync(':memory:')
  try {
    database.exec(
      "create table a (v, k primary key); create table b (k primary key); insert into a values ('old', 1); insert into b values (2)",
    )
    const session = database.createSession()
    database.exec("update a set v = 0.5; delete from b; create table c (k primary key, v); insert into c values (x'01', null)")
    return session.changeset()
  } finally {
    database.close()
  }
}

test('reads every kind of change and of value that a session records', () => {
  expect(readChangeset(recorded())).toEqual([
    { table: 'a', isKey: [false, true], changes: [{ before: [{ text: Buffer.from('old') }, 1n], after: [0.5, undefined] }] },
    { table: 'b', isKey: [true], changes: [{ before: [2n], after: null }] },
    { table: 'c', isKey: [true, false], changes: [{ before: null, after: [Buffer.of(1), null] }] },
  ])
})

test.for([0, 127, 128, 16_383, 16_384])('reads back an appended blob of %i bytes', (length) => {
  const blob = Buffer.alloc(length, 7)
  const appended = readChangeset(withInserts(recorded(), 'more', new Map([['ä', blob]]))).at(-1)
  expect(appended).toEqual({ table: 'more', isKey: [true, false], changes: [{ before: null, after: [{ text: Buffer.from('ä') }, blob] }] })
})

test('either reads a damaged changeset to its end, or throws data-corrupt', async () => {
  const whole = recorded()
  const place = fc.nat(whole.length - 1)
  await fc.assert(
    fc.property(fc.array(fc.tuple(place, fc.nat(255)), { maxLength: 4 }), place, (flips, cut) => {
      const damaged = Buffer.from(whole)
      for (const [at, byte] of flips) damaged[at] = byte
      try {
        readChangeset(damaged.subarray(0, whole.length - cut))
      } catch (error) {
        expect(error).toMatchObject({ code: 'data-corrupt' })
      }
    }),
    { numRuns: 1_000 },
  )
})
