import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { afterAll, expect, it, onTestFinished } from 'vitest'
import { ormConformance } from '../orm-conformance.ts'
import { sqlite } from './database.ts'
import { writeHandle } from './handle.ts'
import { Verbs } from './verbs.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-orm-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

const schema = `
  create table stat (id text primary key, name text unique, calls int, created int);
  create table sale (id integer primary key, code text unique, note text);
  create table token (id text primary key default (hex(randomblob(16))), code text unique, note text) without rowid;
  create table member (id integer primary key, mail text, visits int, deleted int);
  create unique index "where" on member (mail /* where */) WHERE "member"."deleted" is null -- not deleted
  ;
  create table address (id integer primary key, mail text, visits int, main int default 0);
  create unique index address_main on address (mail) where main = 1;
  create unique index address_spare on address (mail) where main = 2;
  create table "billing.Invoice" (id integer primary key, "invoiceNumber" text unique, "State" text, cents int)`

ormConformance('SQLite', {
  open: async () => ({ participant: await sqlite('shop', { file: join(folder, 'shop.sqlite'), schema }).connect(), schema: 'billing' }),
})

it('follows a table that gets an id of its own and a partial index while it runs', async () => {
  const file = new DatabaseSync(':memory:')
  onTestFinished(() => file.close())
  const verbs = new Verbs('shop', file)
  const database = writeHandle(async (verb) => verbs.run(verb))
  const upsert = (id: number) => database.upsertMany('member', 'mail', [{ id, mail: 'ann' }], { returning: ['id'] })
  file.exec('create table member (id int, mail text primary key)')
  expect([await upsert(1), await upsert(2)]).toEqual([[{ id: 1 }], [{ id: 2 }]])
  file.exec('drop table member; create table member (id int primary key, mail text, gone int)')
  file.exec('create unique index member_mail on member (mail) where gone is null')
  expect([await upsert(3), await upsert(4)]).toEqual([[{ id: 3 }], [{ id: 3 }]])
})
