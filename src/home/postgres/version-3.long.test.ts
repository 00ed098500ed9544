/** Tests the upgrade of a home in PostgreSQL from version 3 of the tables, as created by release 0.3.0. */
import { randomUUID } from 'node:crypto'
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { postgres } from '../../databases/postgres/database.ts'
import { allPrivileges } from '../../databases/postgres/system-tables/tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { changesOf, followUpOf } from '../../../test/support/home/harness.ts'
import { opened, store } from '../../../test/support/home/postgres/homes.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`a home of version 3${skipSuffix(missing)}`, () => {
  it('refuses an account that does not own the tables, until headrace migrate gives it the table of follow-ups', async () => {
    const at = await store()
    await (await at.open()).close()
    const account = `app_${randomUUID().slice(0, 8)}`
    const grants = Object.entries(allPrivileges)
      .filter(([table]) => table !== 'headrace_partition' && table !== 'headrace_follow_up')
      .map(([table, privileges]) => `grant ${privileges} on headrace.${table} to ${account}`)
    await at.sql(`
      drop table headrace.headrace_follow_up;
      alter table headrace.headrace_home drop column schedules, drop column location;
      update headrace.headrace_meta set value = 3 where name = 'home';
      create role ${account} login; grant usage on schema headrace to ${account}; ${grants.join(';')}`)
    const url = Object.assign(new URL(at.url), { username: account }).href
    await expect(at.openWith({}, { url })).rejects.toThrow('Run headrace migrate with the account that owns them')

    const admin = await postgres('left', { url: at.url }).connect()
    await admin.migrate()
    await admin.close()
    const { followUps } = await opened(at.openWith({}, { url }))
    await followUps.change(changesOf({ deleteNames: ['a'], insert: [followUpOf(1)], allowsPerform: true }), 1)
    expect(await followUps.summary()).toMatchObject({ groups: [{ count: 1 }], location: 'original' })
  })
})
