import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { Database } from '../contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { ormConformance } from '../../../test/support/databases/orm-conformance.ts'
import type { Participant } from '../participant-contract.ts'
import { postgres } from './database.ts'

const missing = serverMissing('postgres')

const schema = `
  create table stat (id text primary key, name varchar(40) unique, calls int, created int);
  create table sale (id bigint generated always as identity primary key, code text unique, note text);
  create table token (id uuid primary key default gen_random_uuid(), code text unique, note text);
  create table member (id serial primary key, mail text, visits int, deleted int);
  create unique index on member (mail) where deleted is null;
  create table address (id serial primary key, mail text, visits int, main int default 0, "isMain" boolean generated always as (main = 1) stored);
  create unique index on address (mail) where "isMain";
  create unique index on address (mail) where main = 2;
  create table box (id serial primary key, owner text, n int);
  create unique index box_open on box (owner) where n < 3;
  create table phone (id serial primary key, owner text, home int, work int, n int);
  create unique index phone_home on phone (owner) where home = 1;
  create unique index phone_work on phone (owner) where work = 1;
  create table tag (id int generated always as identity primary key, name text unique, old int, uses int);
  create table tagged (tag int references tag);
  create schema "Billing"; create schema kinds;
  create type kinds."State" as enum ('OPEN', 'PAID');
  create table "Billing"."Invoice" (id serial primary key, "invoiceNumber" text unique, "State" kinds."State", cents int);
  create table post (id int primary key, tags text[], at timestamptz, data bytea);
  create table lossy (id serial primary key, n int);
  create function drop_odd() returns trigger language plpgsql as 'begin return case when new.n % 2 = 0 then new end; end';
  create trigger drop_odd before insert on lossy for each row execute function drop_odd()`

async function committed<T>(participant: Participant, run: (database: Database) => Promise<T>): Promise<T> {
  const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
  try {
    const result = await run(branch.database)
    await branch.commit()
    return result
  } finally {
    await branch.abort()
  }
}

describe.skipIf(missing !== null)(`PostgreSQL${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  let url: string
  let participant: Participant

  ormConformance('PostgreSQL', {
    async open() {
      url = await newDatabase('postgres')
      const first = await postgres('shop', { url, schema, connectTimeoutMs: 20_000 }).connect()
      await first.migrate()
      return { participant: first, schema: 'Billing' }
    },
  })

  const open = async (): Promise<void> => {
    participant = await postgres('shop', { url, connectTimeoutMs: 20_000 }).connect()
    onTestFinished(() => participant.close())
  }

  it('stores timestamps after the year 9999 and before the year 1', async () => {
    const rows = [1e15, Date.parse('0000-03-01'), Date.parse('-000043-03-15')].map((ms, place) => ({ id: 900 + place, at: new Date(ms) }))
    await open()
    const read = await committed(participant, async (database) => {
      await database.insertMany('post', rows)
      return database.sql`delete from post where id >= 900 returning id, (extract(epoch from at) * 1000)::bigint as ms`
    })
    expect(read).toEqual(rows.map(({ id, at }) => ({ id, ms: at.getTime() })))
  })

  it('binds a list as an array in positions where only an array is valid', async () => {
    await open()
    const [tags, at, data] = [['a"b', 'NULL', null, '\\'], new Date(5), Uint8Array.of(0, 92)]
    await committed(participant, (database) => database.sql`insert into post values (1, ${tags}::text[], ${at}, ${data})`)
    const { reader } = participant
    expect(await reader.sql`select unnest(tags) as tag from post`).toEqual(tags.map((tag) => ({ tag })))
    expect(
      await reader.sql`select id from post where id = any(${[1, 2]}) and id <> all(${[]}) and tags && ${['NULL']} and at in (${[at]})
        and data in (select unnest(${[data]}::bytea[]))`,
    ).toEqual([{ id: 1 }])
  })

  it("never returns another row's id in place of a row that a trigger has skipped", async () => {
    await open()
    const rows = [1, 2, 3, 4].map((n) => ({ n }))
    const insert = (onConflict: 'fail' | 'ignore') =>
      committed(participant, (database) => database.insertMany('lossy', rows, { onConflict, returning: ['n'] }))
    expect(await insert('ignore')).toEqual([null, { n: 2 }, null, { n: 4 }])
    await expect(insert('fail')).rejects.toThrow("Row 1 for 'lossy' cannot be returned")
    const caught = committed(participant, (database) => database.insertMany('lossy', rows, { returning: ['n'] }).catch(() => null))
    await expect(caught).rejects.toThrow('can only be rolled back')
  })

  const otherProgram = (): pg.Pool => {
    const other = new pg.Pool({ connectionString: url, lock_timeout: 2_000 })
    onTestFinished(() => other.end())
    return other
  }

  it("lets other sessions insert child rows while an upsert only returns the parent's id, also after a column is dropped", async () => {
    await open()
    const other = otherProgram()
    await other.query("insert into tag (name) values ('a')")
    const upsertTag = () =>
      committed(participant, async (database) => {
        expect(await database.upsertMany('tag', 'name', [{ name: 'a' }], { returning: ['id'] })).toEqual([{ id: 1 }])
        await other.query('insert into tagged values (1)')
      })
    await upsertTag()
    await other.query('alter table tag drop column old')
    await expect(upsertTag()).rejects.toMatchObject({ code: 'sql-conflict', retryable: true })
    await upsertTag()
  })

  it('adapts to an added or widened partial index after at most one failure', async () => {
    await open()
    const other = otherProgram()
    const upsert = (deleted: number) =>
      committed(participant, (database) => database.upsertMany('member', 'mail', Array(2).fill({ mail: 'a', visits: 1, deleted })))
    await upsert(0)
    for (const [deleted, index] of ['where deleted = 0', ''].entries()) {
      await other.query(`truncate member; create unique index on member (mail) ${index}`)
      await upsert(deleted).catch(() => null)
      expect(await upsert(deleted)).toBe(2)
    }
  })

  it('adapts when a unique key in another schema is replaced by a partial index while the participant is open', async () => {
    await open()
    const upsert = (key: string) =>
      committed(participant, (database) => database.upsertMany('Billing.Invoice', key, [{ invoiceNumber: 'a', cents: 1 }]))
    expect(await upsert('invoiceNumber')).toBe(1)
    await otherProgram().query(`alter table "Billing"."Invoice" drop constraint "Invoice_invoiceNumber_key";
      create unique index on "Billing"."Invoice" ("invoiceNumber") where "State" is distinct from 'PAID'`)
    await expect(upsert('invoiceNumber')).rejects.toMatchObject({ code: 'sql-conflict', retryable: true })
    expect(await upsert('invoiceNumber')).toBe(1)
    await expect(upsert('cents')).rejects.toMatchObject({ code: 'sql-failed' })
  })
})
