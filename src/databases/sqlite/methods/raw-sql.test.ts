import { DatabaseSync } from 'node:sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { positionalResultOf } from './raw-sql.ts'

it("reports a statement's current columns after a schema change", () => {
  const database = new DatabaseSync(':memory:')
  onTestFinished(() => database.close())
  database.exec('create table item (sku text); insert into item values (1)')
  const statement = database.prepare('select * from item')
  const names = () => positionalResultOf(database, statement, [], false).columns.map(({ name }) => name)
  expect([names(), names(), names()]).toEqual([['sku'], ['sku'], ['sku']])
  database.exec('alter table item rename column sku to code')
  expect([names(), names(), names()]).toEqual([['code'], ['code'], ['code']])
})

it("reports a statement's current columns after a schema change in an attached file", () => {
  using database = new DatabaseSync(':memory:')
  database.exec("attach ':memory:' as other; create table other.item (sku text)")
  const statement = database.prepare('select * from item')
  const names = () => positionalResultOf(database, statement, [], false).columns.map(({ name }) => name)
  expect([names(), names(), names()]).toEqual([['sku'], ['sku'], ['sku']])
  database.exec('alter table item rename column sku to code')
  expect(names()).toEqual(['code'])
})
