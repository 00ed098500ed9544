/** Tests `headrace migrate` on a PostgreSQL database from which a schema tool has dropped Headrace's tables. */
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { accountIn, bank, start } from '../support/partitions/bank.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { onPostgres } from './databases.ts'
import { type CliResult, headrace } from './headrace.ts'

const missing = serverMissing('postgres')
const file = fileURLToPath(new URL('partitioned-app.mjs', import.meta.url))
const dropHome = 'drop schema headrace cascade'
const refusal = (text: string): object => ({
  code: 1,
  stdout: expect.stringMatching(new RegExp(`${text}.*Restore a backup.*--start-over`, 's')),
})

async function usedDatabase(partitions: number): Promise<{ url: string; migrate(...flags: string[]): Promise<CliResult> }> {
  const url = await newDatabase('postgres')
  const migrate = (...flags: string[]): Promise<CliResult> =>
    headrace(['migrate', file, ...flags], { environment: { BANK_URLS: url, PARTITIONS: String(partitions) } })
  expect(await migrate()).toMatchObject({ code: 0 })
  await onPostgres(url, "insert into account values ('ann', 100, 1)")
  return { url, migrate }
}

describe.skipIf(missing !== null)(`headrace migrate${missing === null ? '' : ` (${missing})`}`, () => {
  it('refuses a home whose schema was dropped, until the user starts over', async () => {
    const { url, migrate } = await usedDatabase(1)
    await onPostgres(url, dropHome)
    expect(await migrate()).toMatchObject(refusal("has lost Headrace's tables"))
    await expect(start(bank(url, { partitions: 1 }))).rejects.toThrow('headrace migrate')
    expect(await migrate('--start-over')).toMatchObject({ code: 2, stderr: expect.stringContaining('--yes') })
    expect(await migrate('--start-over', '--yes')).toMatchObject({ code: 0 })
    await onPostgres(url, 'drop table headrace.headrace_outcome_3')
    await expect(start(bank(url, { partitions: 1 }))).rejects.toThrow(/lacks headrace_outcome_3.*Restore a backup/s)
  })

  it('refuses a home whose tables were all truncated', async () => {
    const { url, migrate } = await usedDatabase(1)
    await (await start(bank(url, { partitions: 1 }))).app.stop()
    const tables = await onPostgres(url, "select tablename from pg_tables where schemaname = 'headrace'")
    await onPostgres(url, `truncate ${tables.map(({ tablename }) => `headrace.${tablename}`).join(', ')}`)
    await expect(start(bank(url, { partitions: 1 }))).rejects.toThrow('headrace migrate')
    expect(await migrate()).toMatchObject(refusal("has lost Headrace's tables"))
  })

  it('prints SQL that refuses a home whose schema was dropped', async () => {
    const url = await newDatabase('postgres')
    const environment = { BANK_URLS: url, PARTITIONS: '1' }
    const { stdout: sql } = await headrace(['migrate', file, '--print'], { environment })
    await onPostgres(url, sql, "insert into account values ('ann', 100, 1)", sql, dropHome)
    await expect(onPostgres(url, sql)).rejects.toThrow(/has lost Headrace's tables.*--start-over/)
    expect(await headrace(['migrate', file], { environment })).toMatchObject(refusal("has lost Headrace's tables"))
  })

  it("refuses a dropped home although the account may create nothing in the app's schema", async () => {
    const [admin, role] = [await newDatabase('postgres'), `stamper_${process.pid}`]
    const url = Object.assign(new URL(admin), { username: role, password: 'secret' })
    const migrate = () => headrace(['migrate', '--url', `bank=${url}`])
    await onPostgres(admin, `create role ${role} login password 'secret'`, `grant create on database ${url.pathname.slice(1)} to ${role}`)
    await onPostgres(admin, 'revoke create on schema public from public', 'create table account as select 1')
    await onPostgres(admin, 'revoke execute on function lo_create from public')
    expect(await migrate()).toMatchObject({ code: 1, stdout: expect.stringMatching(/EXECUTE\s+on\s+lo_create/) })
    await onPostgres(admin, 'grant execute on function lo_create to public')
    for (let run = 0; run < 2; run++) expect(await migrate()).toMatchObject({ code: 0 })
    expect(await onPostgres(admin, 'select 1 from pg_largeobject_metadata')).toHaveLength(1)
    await onPostgres(admin, dropHome)
    expect(await migrate()).toMatchObject(refusal("has lost Headrace's tables"))
    await onPostgres(admin, 'drop schema public cascade; create schema public; grant usage on schema public to public')
    await onPostgres(admin, 'create table account as select 1')
    expect(await migrate()).toMatchObject({ code: 0 })
  })

  it('refuses a dropped partition, until the user starts over', async () => {
    const { url, migrate } = await usedDatabase(2)
    await onPostgres(url, 'drop schema headrace_g1_p1 cascade')
    expect(await migrate()).toMatchObject(refusal('headrace_g1_p1'))
    await expect(start(bank(url, { partitions: 2 }))).rejects.toThrow('headrace migrate')
    expect(await migrate('--start-over', '--yes')).toMatchObject({ code: 0 })
  })

  it.each(['headrace_g2_p1', 'headrace_g1_p1'])('starts over without %s, after a change of the number of partitions', async (schema) => {
    const { url, migrate } = await usedDatabase(2)
    const environment = { BANK_URLS: url, PARTITIONS: '2' }
    expect(await headrace(['partitions', 'set', '3', file, '--yes'], { environment })).toMatchObject({ code: 0 })
    await onPostgres(url, `drop schema ${schema} cascade`)
    expect(await migrate()).toMatchObject(refusal(schema))
    expect(await headrace(['migrate', '--url', `bank=${url}`, '--start-over', '--yes'])).toMatchObject({ code: 0 })
    const { app, deposit } = await start(bank(url, { partitions: 3 }))
    expect(await app.submit(deposit, { account: accountIn(1, 3), amount: 1 })).toMatchObject({ status: 'committed' })
  })

  it('does not build a new layout on the sealed partitions of a dropped one', async () => {
    const { url, migrate } = await usedDatabase(2)
    await headrace(['partitions', 'set', '3', file, '--yes'], { environment: { BANK_URLS: url, PARTITIONS: '2' } })
    await onPostgres(url, dropHome)
    expect(await migrate('--start-over', '--yes')).toMatchObject({
      code: 1,
      stdout: expect.stringMatching(/drop these schemas.*headrace_g2_p2/s),
    })
  })

  it('does not change the number of partitions onto the homes that a dropped layout has left', async () => {
    const { url } = await usedDatabase(2)
    const run = (count: number, ...args: string[]) =>
      headrace([...args, file, '--yes'], { environment: { BANK_URLS: url, PARTITIONS: String(count) } })
    await run(2, 'partitions', 'set', '1')
    await onPostgres(url, dropHome)
    await run(1, 'migrate', '--start-over')
    await (await start(bank(url, { partitions: 1 }))).app.stop()
    expect((await run(1, 'partitions', 'set', '2')).stderr).toMatch(/drop these\s+schemas/)
  })

  it("accepts a copy that was dumped without Headrace's schema, and a database that was emptied", async () => {
    const { url, migrate } = await usedDatabase(1)
    const [stamp] = await onPostgres(
      url,
      "select pg_get_functiondef(oid), obj_description(oid) from pg_proc where proname = 'headrace_stamp'",
    )
    const restoreStamp = [String(stamp?.['pg_get_functiondef']), `comment on function headrace_stamp is '${stamp?.['obj_description']}'`]
    await onPostgres(url, dropHome, 'drop function headrace_stamp', ...restoreStamp)
    expect(await migrate()).toMatchObject({ code: 0 })
    await onPostgres(url, dropHome, 'truncate account', 'create table _prisma_migrations as select 1')
    expect(await migrate()).toMatchObject({ code: 0 })
  })
})
