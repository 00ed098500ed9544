/** Tests `headrace migrate` for apps with partitions, with a privileged account that migrates and a restricted account that runs the app. */
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { bank, bankDatabase, start } from '../support/partitions/bank.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { onPostgres, withAccount } from './databases.ts'
import { type CliResult, headrace, onlyDocument } from './headrace.ts'

const missing = serverMissing('postgres')
const file = fileURLToPath(new URL('partitioned-app.mjs', import.meta.url))

const run = (words: readonly string[], urls: readonly string[], environment: Record<string, string> = {}): Promise<CliResult> =>
  headrace([...words, file], { environment: { BANK_URLS: urls.join(' '), ...environment } })
const migrate = (urls: readonly string[], flags: readonly string[] = [], environment?: Record<string, string>): Promise<CliResult> =>
  run(['migrate', ...flags], urls, environment)
const refusal = (text: string, code = 1): object => ({ code, [code === 1 ? 'stdout' : 'stderr']: expect.stringContaining(text) })
const hasLayout = async (url: string): Promise<boolean> => (await onPostgres(url, 'select from headrace.headrace_home')).length > 0

/** Gives a role the privileges that the documentation lists. */
async function grant(url: string, role: string): Promise<void> {
  const page = readFileSync(new URL('../../docs/engines/postgres.md', import.meta.url), 'utf8')
  const [, grants = ''] = /```sql\n(GRANT USAGE ON SCHEMA headrace TO shop;[^`]*)```/.exec(page) ?? []
  await onPostgres(url, grants.replaceAll('your_table', 'account').replaceAll('TO shop', `TO ${role}`))
}

async function newRole(url: string, attributes = ''): Promise<string> {
  const role = `bank_${new URL(url).pathname.slice(1)}`
  await onPostgres(url, `create role ${role} login ${attributes}`)
  return role
}

describe.skipIf(missing !== null)(`headrace migrate with partitions${missing === null ? '' : ` (${missing})`}`, () => {
  it('gives every partition the documented privileges, also when the migrating account is no superuser', async () => {
    const url = await newDatabase('postgres')
    const role = await newRole(url)
    await onPostgres(url, `create role ${role}_admin login`, `alter database ${new URL(url).pathname.slice(1)} owner to ${role}_admin`)
    const [admin, restricted] = [withAccount(url, `${role}_admin`, ''), withAccount(url, role, '')]
    const asAdmin = (): Promise<CliResult> => migrate([restricted], ['--url', `bank=${admin}`])
    expect(await asAdmin()).toMatchObject({ code: 0, stdout: expect.stringContaining('headrace_g1_p0 to headrace_g1_p3') })
    // The owners also need the homes that a change of the number has sealed.
    expect(await run(['partitions', 'set', '2', '--yes'], [admin])).toMatchObject({ code: 0 })
    await grant(admin, role)
    expect(await migrate([restricted], ['--check'])).toMatchObject(refusal('Run headrace migrate with the account that owns'))
    await expect(start(bank(restricted))).rejects.toThrow('headrace migrate')
    expect(await asAdmin()).toMatchObject({ code: 0 })
    expect(await migrate([restricted], ['--check'])).toMatchObject({ code: 0 })

    const { app, transfer, balance } = await start(bank(restricted))
    await app.submit(transfer, { account: 'ann', to: 'bob', amount: 5 })
    await expect.poll(() => app.query(balance, { account: 'bob' }), { timeout: 20_000 }).toBe(5)
  })

  it('is named by a start whose account may not create the schemas, and by --check', async () => {
    const url = await bankDatabase()
    const role = await newRole(url)
    await grant(url, role)
    await expect(start(bank(withAccount(url, role, '')))).rejects.toThrow('headrace migrate')
    expect(await migrate([url], ['--check'])).toMatchObject(refusal('has no complete layout yet'))
    expect(await hasLayout(url)).toBe(false)
  })

  it('migrates every shard, and refuses shards that are listed twice or in another order', async () => {
    const [a, b] = [await newDatabase('postgres'), await newDatabase('postgres')]
    expect(await migrate([a, `${a}?application_name=twin`])).toMatchObject(refusal('is the same database as shard 0'))
    expect(await hasLayout(a)).toBe(false)
    expect(await migrate([a, b], ['--url', `bank=${a}`])).toMatchObject(refusal('Repeat --url bank=… for each shard', 2))
    const migrated = await migrate([`${a}_unused`, `${b}_unused`], ['--url', `bank=${a}`, '--url', `bank=${b}`, '--only', 'bank'])
    expect(migrated).toMatchObject({ code: 0, stdout: expect.stringMatching(/bank, shard 0 .*bank, shard 1 .*headrace_g1_p1/s) })
    expect(await migrate([b, a])).toMatchObject(refusal('original order'))
    expect(await migrate([a, b], ['--check'], { PARTITION_BY: 'tenant' })).toMatchObject(refusal('Restore partitionBy'))

    // A URL without the app's file is enough to migrate the partitions of a database.
    const role = await newRole(b)
    await grant(b, role)
    expect(await headrace(['migrate', '--url', `bank=${b}`])).toMatchObject({ code: 0 })
    expect(await onPostgres(withAccount(b, role, ''), 'select from headrace_g1_p1.headrace_command')).toEqual([])
  })

  it('writes no layout if the server has too few connections, or if the app has data without partitions', async () => {
    const url = await bankDatabase()
    expect(await migrate([url], [], { PARTITIONS: '256' })).toMatchObject(refusal('max_connections'))
    expect(await hasLayout(url)).toBe(false)
    await (await start(bank(url, { partitions: 1 }))).app.stop()
    const refused = await migrate([url], ['--json'])
    expect(onlyDocument(refused)).toMatchObject({
      ok: false,
      layout: { error: { code: 'partitions-differ', message: expect.stringContaining('headrace partitions set 4') } },
    })
  })

  it('refuses the flags that would harm partitions, or leave them out', async () => {
    const url = await bankDatabase()
    await (await start(bank(url))).app.stop()
    const shards = [`${url}_a`, `${url}_b`]
    expect(
      await Promise.all([
        migrate([url], ['--print']),
        migrate([url], ['--schema', 'other']),
        migrate([url], ['--release', '--yes']),
        migrate(shards, ['--release', '--yes']),
        run(['tx', 'ls'], shards),
      ]),
    ).toMatchObject([
      refusal('without --print', 2),
      refusal('Leave --schema out'),
      { code: 0, stdout: expect.stringContaining('not released') },
      refusal('each shard is its own home', 2),
      refusal('An app with shards has no transactions in doubt', 2),
    ])
  })
})
