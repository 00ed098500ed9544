import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { type MovableTables, moveTables } from './move-tables.ts'
import { type TableGroup, rowSecuritySql, locationOf, locationSql } from './schema.ts'
import { postgresScript } from './migration-steps.ts'

const missing = serverMissing('postgres')

const placed: TableGroup = { name: 'the notes', table: 'headrace_note', column: 'id', option: 'schema' }
const movable: MovableTables = { ...placed, lock: '1', relations: [placed.table], usageTables: [placed.table], functions: 'headrace_note%' }
const tables = { name: placed.name, steps: [{ version: 1, sql: 'create table if not exists headrace_note (id int primary key);' }] }

async function session() {
  const url = await newDatabase('postgres')
  const client = new pg.Client({ connectionString: url })
  await client.connect()
  onTestFinished(() => client.end())
  const sql = async (text: string) => (await client.query(text)).rows
  const role = `${new URL(url).pathname.slice(1)}_app`
  await sql(`create role ${role}`)
  return {
    sql,
    role,
    migrate: (schema?: string) => sql(postgresScript(tables, undefined, { ...placed, schema })),
    async move(to: string) {
      await sql('begin')
      const run = async (text: string) => [await client.query(text)].flat().at(-1)?.rows ?? []
      try {
        return await moveTables(run, movable, { to, named: undefined, database: 'It' })
      } finally {
        await sql('commit')
      }
    },
    where: async (schema?: string) => locationOf(placed, schema, 'It', (await sql(locationSql(placed, schema)))[0]),
  }
}

describe.skipIf(missing !== null)(`the PostgreSQL schema of Headrace's tables${missing === null ? '' : ` (${missing})`}`, () => {
  it('is separate for each search path, and a migration does not change the search path', async () => {
    const { sql, migrate, where } = await session()
    await sql('create schema shop; create schema "Odd $$ one"; begin')
    for (const [path, schema] of [
      ['public', /^headrace$/],
      ['shop, public', /^headrace_shop$/],
      ['"Odd $$ one"', /^headrace_[0-9a-f]{32}$/],
    ] as const) {
      await sql(`set search_path = ${path}`)
      await migrate()
      await migrate()
      expect(await where()).toMatchObject({ schema: expect.stringMatching(schema), isMade: true })
      expect(await sql('show search_path')).toEqual([{ search_path: path }])
    }
  })

  it('is found without being configured, but is never guessed if the tables exist in two schemas', async () => {
    const { sql, migrate, where } = await session()
    await migrate('Ops')
    await migrate('second')
    expect(await where()).toMatchObject({ schema: 'Ops', isMade: true })
    await sql(postgresScript(tables))
    await expect(where()).rejects.toThrow('twice, in the schemas Ops and public')
    await expect(migrate()).rejects.toThrow('twice, in the schemas Ops and public')
    expect(await where('second')).toMatchObject({ schema: 'second', isMade: true })
  })

  it('can be changed by a move, which drops only tables that were never used', async () => {
    const { sql, role, move, where } = await session()
    await sql(`${postgresScript(tables)} insert into headrace_note values (1); grant select on headrace_note to ${role};
      create function headrace_note_one(a int) returns int language sql as 'select 1'`)
    expect(await move('ops')).toEqual(['Moved the notes from public to ops.'])
    expect(await move('ops')).toEqual([])
    expect(await sql(`set role ${role}`).then(() => sql('select ops.headrace_note_one(id) as n from ops.headrace_note'))).toEqual([
      { n: 1 },
    ])
    await sql(`reset role; ${postgresScript(tables)} insert into headrace_note values (2)`)
    await expect(move('ops')).rejects.toThrow('For public: DROP TABLE "public".headrace_note;')
    await sql('delete from headrace_note')
    expect(await move('public')).toEqual(['Dropped the notes in public, which were never used.', 'Moved the notes from ops to public.'])
    expect(await where()).toMatchObject({ byPath: ['public'] })
    expect(await sql('select id from headrace_note')).toEqual([{ id: 1 }])
  })

  it('cannot be a schema that already contains the tables of another search path', async () => {
    const { sql, migrate } = await session()
    await sql(`create schema headrace; set search_path = headrace; ${postgresScript(tables)} reset search_path`)
    await expect(migrate()).rejects.toThrow('The schema headrace has the notes, but not for this search path')
  })

  it('is not taken from a comment whose author could not have created the tables in the search path', async () => {
    const { sql, role, migrate, where } = await session()
    await sql(`revoke create on schema public from public; create schema guest authorization ${role}; set role ${role}`)
    await migrate('guest')
    expect(await where()).toMatchObject({ schema: 'guest' })
    await sql('reset role')
    for (const call of [where, migrate]) await expect(call()).rejects.toThrow('may belong to someone else')
    await migrate('ops')
    await migrate()
    expect(await where()).toMatchObject({ byPath: ['ops'] })
  })

  it("can be changed only by the tables' owner, and under row-level security only with a policy that allows all rows", async () => {
    const { sql, role, move } = await session()
    await sql(`${postgresScript(tables)} grant all on headrace_note to ${role}; create schema ops authorization ${role}; set role ${role}`)
    await expect(move('ops')).rejects.toThrow(new RegExp(`GRANT \\w+ TO ${role};`))
    await sql(
      `reset role; alter table headrace_note owner to ${role}, enable row level security, force row level security; set role ${role}`,
    )
    await expect(move('ops')).rejects.toThrow('has row-level security on public.headrace_note')
    await sql('create policy headrace on headrace_note using (true)')
    expect(await move('ops')).toHaveLength(1)
  })

  it("falls back to the search path's schema if the account cannot create schemas and no schema is configured", async () => {
    const { sql, role, migrate, where } = await session()
    await sql(`grant create on schema public to ${role}; set role ${role}`)
    await expect(migrate('ops')).rejects.toThrow(`CREATE SCHEMA ops AUTHORIZATION ${role};`)
    await migrate()
    await sql('reset role')
    await migrate()
    expect(await where()).toMatchObject({ schema: 'public', isMade: true })
  })

  it('is reported as having row-level security unless the account can access all rows', async () => {
    const { sql, role, migrate } = await session()
    await migrate()
    const on = 'on headrace.headrace_note'
    const alter = 'alter table headrace.headrace_note'
    for (const [change, hides] of [
      ['select', false],
      [`${alter} enable row level security`, true],
      [`create policy a ${on} using (id > 0)`, true],
      [`create policy b ${on} to pg_monitor using (true)`, true],
      [`create policy c ${on} for select to ${role} using (true)`, true],
      [`create policy d ${on} for insert with check (true)`, false],
      [`create policy e ${on} as restrictive using (id > 0)`, true],
      [`${alter} owner to ${role}`, false],
      [`${alter} force row level security`, true],
      [`drop policy c ${on}; drop policy d ${on}; drop policy e ${on}; create policy f ${on} using (true)`, false],
      [`alter policy f ${on} using (current_user = 'other')`, true],
      [`alter policy f ${on} using (current_user = '${role}')`, false],
    ] as const) {
      await sql(`reset role; ${change}; set role ${role}`)
      const [{ found }] = await sql(`select ${rowSecuritySql('headrace', { headrace_note: ['select', 'insert', 'truncate'] })} as found`)
      expect(found, change).toBe(hides ? 'headrace.headrace_note' : null)
    }
  })
})
