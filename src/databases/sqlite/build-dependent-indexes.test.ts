import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { expect, onTestFinished, test } from 'vitest'
import { temporaryFolder } from '../../../test/support/apps.ts'
import { openToWrite } from '../../connections/sqlite/file.ts'
import { sqliteTransactions } from './transactions.ts'
import { applyUserSchema } from './user-schema.ts'

function open(file: string): DatabaseSync {
  const database = new DatabaseSync(file)
  onTestFinished(() => database.close())
  return database
}

/** Creates a file as a build of SQLite would in which LIKE matches no blob, and which has `soundex`. */
function fileOfOtherBuild(schema: string): string {
  const file = join(temporaryFolder(), 'shop.sqlite')
  using database = openToWrite(file)
  database.function('like', { deterministic: true }, (_pattern, value) => Number(typeof value === 'string'))
  database.function('soundex', { deterministic: true }, (_name) => 'A500')
  database.exec(`${schema}; insert into item (name) values ('ann'), (cast('ada' as blob))`)
  return file
}

const partialIndex = "create table item (name); create index by_name on item (name) where name like 'a%'"
const countInIndex = "select count(*) as n from item indexed by by_name where name like 'a%'"

test.each([
  ['a partial index', partialIndex],
  ['an index on an expression', "create table item (name); create index by_name on item (name LIKE 'a%')"],
  ['an index on a virtual column', "create table item (name, is_a as (name like 'a%')); create index by_name on item (is_a)"],
])('rebuilds %s that another build of SQLite has computed, and only once', (_, schema) => {
  const database = open(fileOfOtherBuild(schema))
  const check = () => database.prepare('pragma integrity_check').get()?.['integrity_check']
  expect(check()).not.toBe('ok')
  applyUserSchema('shop', database, null)
  expect(check()).toBe('ok')
  database.exec('pragma query_only = on')
  applyUserSchema('shop', database, null)
})

test('rebuilds such an index in the file of sqliteTransactions', () => {
  const file = fileOfOtherBuild(partialIndex)
  sqliteTransactions({ file }).close()
  expect(open(file).prepare(countInIndex).get()?.['n']).toBe(2)
})

test('leaves a file unchanged if no index depends on the build', () => {
  const database = open(fileOfOtherBuild("create table item (name check (name like 'a%' or true)); create index by_name on item (name)"))
  database.exec('pragma query_only = on')
  expect(() => applyUserSchema('shop', database, null)).not.toThrow()
})

test('reads a table whose index needs a missing function, and refuses writes until the schema drops that index', async () => {
  const file = fileOfOtherBuild('create table item (name); create index by_sound on item (soundex(name))')
  const before = sqliteTransactions({ file })
  onTestFinished(before.close)
  expect(await before.transact((shop) => shop.sql`select count(*) as n from item`)).toEqual([{ n: 2 }])
  await expect(before.transact((shop) => shop.insertMany('item', [{ name: 'bob' }]))).rejects.toThrow('unknown function: soundex()')
  const after = sqliteTransactions({ file, schema: 'drop index by_sound' })
  onTestFinished(after.close)
  expect(await after.transact((shop) => shop.insertMany('item', [{ name: 'bob' }]))).toBe(1)
})
