/** Tests that a backup detects damage in its copy, even when home has too many outcomes for SQLite's full integrity check. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { DatabaseSync } from 'node:sqlite'
import { describe, expect, test } from 'vitest'
import { verifyCopies, fullCheckRowsMax } from './verify.ts'
import { withChecksum } from '../records/checksum.ts'
import { newFolder } from '../../../../test/support/home/sqlite/homes.ts'

function homeWith(rows: number, change = ''): string {
  const path = join(newFolder(), 'home.sqlite')
  const database = new DatabaseSync(path)
  database.exec(`begin; create table headrace_outcome (n integer primary key, outcomes text not null, crc integer not null);
    create table "7" (note text); insert into "7" values ('a row of the app');
    create table headrace_id_page (last integer primary key, ids blob);
    create table twin (note text)`)
  const insert = database.prepare('insert into headrace_outcome values (?, ?, ?)')
  for (let n = 5; n < 5 + rows; n++) insert.run(n, ...withChecksum([[`id-${n}-日本`]], n))
  database.enableDefensive(false)
  database.exec(`${change}; commit`)
  database.close()
  return path
}

function spoiled(path: string, text: string, spoil: (bytes: Buffer, at: number, page: number) => void): string {
  const bytes = readFileSync(path)
  const at = bytes.lastIndexOf(text)
  spoil(bytes, at, at - (at % 4_096))
  writeFileSync(path, bytes)
  return path
}

async function found(path: string): Promise<string> {
  const check = verifyCopies(
    [{ name: 'shop', path, schema: null }],
    async () => {},
    () => {},
  )
  return check.then(
    () => 'nothing',
    ({ code, message }) => `${code} ${message}`,
  )
}

describe.each([1_000, fullCheckRowsMax + 1])('the verification of a copy with %i rows of outcomes', (rows) => {
  const wipe = (bytes: Buffer, _: number, page: number) => bytes.fill(0xff, page, page + 2_048)
  const damaged = /^data-corrupt SQLite 'shop' is damaged: .* No backup was made/s

  test('accepts an intact copy', async () => {
    expect(await found(homeWith(rows))).toBe('nothing')
  })

  test('detects a changed byte in an outcome, a missing row, and an overwritten page of outcomes', async () => {
    expect(await found(spoiled(homeWith(rows), 'id-500-', (bytes, at) => bytes.write('x', at)))).toContain('row 500 of its outcomes has')
    expect(await found(homeWith(rows + 1, 'delete from headrace_outcome where n = 500'))).toContain('row 500 of its outcomes is missing')
    expect(await found(spoiled(homeWith(rows), 'id-500-', wipe))).toMatch(damaged)
  })

  test('detects missing rows at the end, and a wrong key in an interior page', async () => {
    expect(await found(homeWith(rows, `insert into headrace_id_page values (${5 + rows}, zeroblob(8))`))).toContain(
      `row ${5 + rows} of its outcomes is`,
    )
    const path = homeWith(rows)
    const bytes = readFileSync(path)
    // The outcome table was created first, so its root is the file's second page. Each cell of that page holds a child's page
    // number, followed by the child's highest key.
    const key = 4_096 + bytes.readUInt16BE(4_096 + 12) + 4
    bytes[key] = (bytes[key] as number) ^ 0x08
    writeFileSync(path, bytes)
    expect(await found(path)).toMatch(damaged)
  })

  test('detects missing rows at the beginning', async () => {
    // Inserts a fingerprint page that ends at outcome row 7. The page's first id is in the row that lies `before` rows earlier.
    const page = (before: number) => `insert into headrace_id_page values (7, x'000000000${before}0000ff')`
    expect(await found(homeWith(rows, page(2)))).toBe('nothing')
    expect(await found(homeWith(rows, page(3)))).toContain('row 4 of its outcomes is missing')
  })

  test("detects a damaged page in one of the app's tables", async () => {
    expect(await found(spoiled(homeWith(rows), 'a row of the app', wipe))).toMatch(damaged)
  })
})

test('a home with few outcomes is checked as a whole, and one with many table by table', async () => {
  const leak = "pragma writable_schema = on; delete from sqlite_schema where name = 'twin'"
  expect(await found(homeWith(1_000, leak))).toContain('never used')
  expect(await found(homeWith(fullCheckRowsMax + 1, leak))).toBe('nothing')
})

test('the check of outcomes pauses and reports its progress, and survives garbage collection during the pauses', async () => {
  const shares: number[] = []
  let rests = 0
  setFlagsFromString('--expose-gc')
  const collect = (): Promise<void> => setImmediate(runInNewContext('gc')())
  await verifyCopies(
    [{ name: 'shop', path: homeWith(5_000), schema: null }],
    async () => {
      await collect()
      rests += 1
    },
    ({ bytes }) => bytes && shares.push(Math.round((bytes.done / bytes.total) * 10)),
  )
  expect([rests, shares]).toEqual([4, [2, 4, 6, 8]])
})
