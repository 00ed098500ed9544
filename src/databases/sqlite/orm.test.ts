import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, expect, it, onTestFinished } from 'vitest'
import type { Row } from '../contract.ts'
import { ormConformance } from '../../../test/support/databases/orm-conformance.ts'
import { sqlite } from './database.ts'
import { writeHandle } from './database-handles.ts'
import { packRows } from './methods/flattened-row-values.ts'
import { DatabaseMethods } from './methods/database-methods.ts'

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
  create table box (id integer primary key, owner text, n int);
  create unique index box_open on box (owner) where n < 3;
  create table phone (id integer primary key, owner text, home int, work int, n int);
  create unique index phone_home on phone (owner) where home = 1;
  create unique index phone_work on phone (owner) where work = 1;
  create table "billing.Invoice" (id integer primary key, "invoiceNumber" text unique, "State" text, cents int)`

ormConformance('SQLite', {
  open: async () => ({ participant: await sqlite('shop', { file: join(folder, 'shop.sqlite'), schema }).connect(), schema: 'billing' }),
})

function inMemory(tables = '') {
  const file = new DatabaseSync(':memory:')
  onTestFinished(() => file.close())
  file.exec(tables)
  const methods = new DatabaseMethods('shop', file)
  return { file, methods, database: writeHandle(async (call) => methods.run(call)) }
}

it('names the violated constraint when an insert with returning fails', async () => {
  const { database } = inMemory(`pragma foreign_keys = on; create table item (id integer primary key, n int, parent int references item);
    create trigger guard before insert on item when new.n < 0 begin select raise(abort, 'negative'); end;
    insert into item (id) values (1)`)
  const violated = (row: Row) => database.insertMany('item', [row], { returning: ['id'] }).catch(({ details }) => details.violated)
  expect(await violated({ n: -1 })).toEqual(['negative'])
  expect(await violated({ id: 1 })).toContain('item_pkey')
  expect(await violated({ parent: 7 })).toEqual(['FOREIGN KEY'])
})

it.each(['', 'without rowid'])(
  'returns the values that AFTER triggers have written, and also returns rows inserted through a view: %s',
  async (kind) => {
    const { database } = inMemory(`create table Bill (id int primary key, code text unique, n int, version int) ${kind};
    create trigger made after insert on Bill begin update Bill set version = 1 where id = new.id; end;
    create trigger changed after update of n on Bill begin update Bill set version = version + 1 where id = new.id; end;
    create view shown as select * from Bill;
    create trigger shown instead of insert on shown begin insert into Bill (id) values (new.id); end`)
    const [row, returning] = [{ id: 2n ** 60n, code: 'a', n: 1 }, ['version']]
    expect(await database.insertMany('bill', [row], { returning })).toEqual([{ version: 1 }])
    expect(await database.upsertMany('bill', 'code', [row, row], { returning })).toEqual([{ version: 3 }, { version: 3 }])
    expect(await database.insertMany('shown', [{ id: 2 }], { returning: ['id'] })).toEqual([{ id: 2 }])
  },
)

it('throws inside the engine, so that the branch sees the failure, if a trigger has skipped a row to be returned', () => {
  const { methods } = inMemory('create table lossy (n int); create trigger lose before insert on lossy begin select raise(ignore); end')
  const rows = packRows([{ n: 1 }])
  expect(() => methods.run({ method: 'insertMany', table: 'lossy', rows, options: { returning: ['n'] } })).toThrow('cannot be returned')
})

it('adapts when a table gets a separate primary key or a partial index while the file is open', async () => {
  const { file, database } = inMemory()
  const upsert = (id: number) => database.upsertMany('member', 'mail', [{ id, mail: 'ann' }], { returning: ['id'] })
  file.exec('create table member (id int, mail text primary key)')
  expect([await upsert(1), await upsert(2)]).toEqual([[{ id: 1 }], [{ id: 2 }]])
  file.exec('drop table member; create table member (id int primary key, mail text unique)')
  expect([await upsert(5), await upsert(6)]).toEqual([[{ id: 5 }], [{ id: 5 }]])
  file.exec('drop table member; create table member (id int primary key, mail text, gone int)')
  file.exec('create unique index member_mail on member (mail) where gone is null')
  expect([await upsert(3), await upsert(4)]).toEqual([[{ id: 3 }], [{ id: 3 }]])
})
