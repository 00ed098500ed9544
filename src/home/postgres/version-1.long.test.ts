/** Tests a home in PostgreSQL that has version 1 of the tables, as created by release 0.2.0. */
import { randomUUID } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { homeTablePrivilegesV1 } from '../../databases/postgres/system-tables/home-tables.ts'
import { tablePrivileges } from '../../databases/sql/system-tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { commitOf, deadLetterOf, entryOf, fill, positionsOf } from '../../../test/support/home/harness.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { type DatabaseStore, opened, store } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')
const version = async (at: DatabaseStore) => Number((await at.sql('select max(value) as value from headrace.headrace_meta'))[0]?.['value'])

/**
 * Creates a home of version 1, with outcomes 1 to 3 in an older table and outcomes 4 to 6 in the current table.
 * Commands 1 and 4 are dead letters.
 */
async function ofVersion1(): Promise<DatabaseStore> {
  const at = await store()
  const home = await at.open()
  await commitOf(home, { position: 6, dead: [1, 4].map((position) => deadLetterOf(entryOf(position), false)) })
  await home.close()
  const tables = [100_000, 0, 10_000].map((until) => ({ count: until === 0 ? 0 : 3, since: 0, until }))
  await at.sql(`
    drop table headrace.headrace_id_page, headrace.headrace_follow_up, ${[3, 4, 5, 6, 7].map((n) => `headrace.headrace_outcome_${n}`).join()};
    alter table headrace.headrace_home drop column newer_owner, drop column positions, drop column schedules, drop column location;
    drop index headrace.headrace_command_ready, headrace.headrace_dead_letter_blocking, headrace.headrace_event_dead;
    delete from headrace.headrace_meta where name = 'home';
    insert into headrace.headrace_outcome_2 select 'id-' || n, 'failed', 'd', '{}', n, 1 from generate_series(1, 3) n;
    insert into headrace.headrace_outcome_0 select 'id-' || n, 'failed', 'd', '{}', n, 1 from generate_series(4, 6) n;
    update headrace.headrace_home set open_ms = 100000, turns = '${JSON.stringify({ current: 0, tables })}'`)
  return at
}

describe.skipIf(missing !== null)(`a home of version 1${skipSuffix(missing)}`, () => {
  it('is upgraded at startup, and its outcomes are found, redriven and expired like new outcomes', async () => {
    const at = await ofVersion1()
    const home = await opened(at.open({ outcomeRetentionMs: 60_000 }))
    const known = async () =>
      [...(await home.outcomes([1, 2, 3, 4, 5, 6, 7].map((n) => `id-${n}`))).keys()]
        .map((id) => id.at(-1))
        .sort()
        .join('')
    await fill(home, 7, 1)
    expect([await version(at), await known()]).toEqual([4, '1234567'])
    expect([await home.prune(), await home.prune(), await known()]).toEqual([2, 0, '14567'])
    expect(await at.sql('select from headrace.headrace_outcome_2')).toEqual([])
    await home.redrive([1, 4])
    expect(await known()).toBe('567')
  })

  it('has its outcomes searched after the new ones, table by table', async () => {
    const home = await opened((await ofVersion1()).open())
    await fill(home, 7, 1)
    const pages: number[][] = []
    for (let before: string | null | undefined; before !== null;) {
      const { found, older } = await home.history.outcomes({ limit: 10, before })
      pages.push(positionsOf(found))
      before = older
    }
    expect(pages).toEqual([[7], [6, 5, 4], [3, 2, 1]])
  })

  it('is not upgraded by a different app', async () => {
    const at = await ofVersion1()
    expect([await codeOf(at.openWith({ app: 'other' })), await version(at)]).toEqual(['database-claimed', 1])
  })

  it('refuses an account that does not own the tables, until headrace migrate upgrades them and grants it access', async () => {
    const at = await ofVersion1()
    const account = `app_${randomUUID().slice(0, 8)}`
    const grants = Object.entries({ ...tablePrivileges, ...homeTablePrivilegesV1 }).map(
      ([table, privileges]) => `grant ${privileges} on headrace.${table} to ${account}`,
    )
    await at.sql([`create role ${account} login`, `grant usage on schema headrace to ${account}`, ...grants].join(';'))
    const url = new URL(at.url)
    url.username = account
    await expect(at.openWith({}, { url: url.href })).rejects.toThrow('Run headrace migrate with the account that owns them')

    // The database needs no upgrade if it is only a participant and home is elsewhere.
    const otherParticipant = await postgres('left', { url: url.href }).connect()
    await (await otherParticipant.begin({ gid: 'one', statementTimeoutMs: 10_000 })).abort()
    expect((await otherParticipant.check()).filter(({ level }) => level === 'error')).toEqual([])
    await otherParticipant.close()

    const admin = await postgres('left', { url: at.url }).connect()
    await admin.migrate()
    await admin.close()
    const home = await opened(at.openWith({ outcomeRetentionMs: 0 }, { url: url.href }))
    await fill(home, 7, 1)
    for (let round = 0; round < 5; round++) await home.prune()
    expect([(await home.counts()).outcomes, await at.sql('select from headrace.headrace_outcome_3')]).toEqual([2, []])
  })
})
