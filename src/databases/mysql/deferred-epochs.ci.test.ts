/** Tests a branch whose check of the epochs shares the round trip of its first call. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, codeOf } from '../../../test/support/apps.ts'
import { openDatabase, startSteps } from '../../../test/support/tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, type Row, table } from '../../entries/index.ts'
import type { InternalPartitionEpoch, ParticipantHandle } from '../participant-contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'

const missing = serverMissing('mariadb')

async function open() {
  const { handle, runExternal } = await openDatabase('mariadb', 'create table item (id int primary key)')
  const participant = await (handle as unknown as ParticipantHandle).connect()
  afterTest(() => participant.close())
  const deployment = newGid()
  await participant.raiseEpochs([{ deployment, partition: 0, epoch: 2 }])
  const begin = (epoch: number) => {
    const epochs: InternalPartitionEpoch[] = [{ deployment, partition: 0, epoch, mayDefer: true }]
    return participant.begin({ gid: newGid(), epochs, statementTimeoutMs: 20_000, lockTimeoutMs: 0 })
  }
  return { begin, runExternal }
}

describe.skipIf(missing !== null)(`a deferred check of the epochs${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  it('fails every call of an outdated owner, and its commit', async () => {
    const { begin, runExternal } = await open()
    const branch = await begin(1)
    for (const id of [1, 2]) expect(await codeOf(branch.database.sql`insert into item values (${id})`)).toBe('epoch-outdated')
    expect(await codeOf(branch.commit())).toBe('epoch-outdated')
    await branch.abort()
    expect(await runExternal('select * from item')).toEqual([])
  })

  it.each(['prepare', 'commit'] as const)('refuses the %s of an outdated owner that has made no call', async (end) => {
    const { begin, runExternal } = await open()
    const branch = await begin(1)
    expect(await codeOf(branch[end]())).toBe('epoch-outdated')
    await branch.abort()
    await runExternal('set session transaction isolation level read uncommitted')
    expect(await runExternal('select gid from headrace_branch')).toEqual([])
  })

  it('keeps the epoch locked from the first call until the branch ends', async () => {
    const { begin, runExternal } = await open()
    const [first, blocked] = [await begin(2), await begin(3)]
    await first.database.insertMany('item', [{ id: 1 }])
    expect(await codeOf(blocked.database.insertMany('item', [{ id: 2 }]))).toBe('row-locked')
    await blocked.abort()
    await first.commit()
    expect(await runExternal('select * from item')).toEqual([{ id: 1 }])
  })

  it('blames no command if it times out with a statement that no handler has sent', async () => {
    const { handle, runExternal } = await openDatabase('mariadb', 'create table item (id int primary key)')
    const { batch } = await startSteps({ items: table<Row>(handle, 'item').key('id') }, { statementTimeoutMs: 500 })
    await runExternal('lock tables headrace_epoch read')
    const results = batch(() => accept('done'))
    // Each attempt has its own connection, because a statement that times out closes it.
    const waiting = "select id as id from information_schema.processlist where db = database() and state like 'Waiting for table%'"
    const attempts = new Set<unknown>()
    const countAttempts = async () => {
      for (const row of await runExternal(waiting)) attempts.add(row['id'])
      return attempts.size
    }
    await expect.poll(countAttempts).toBeGreaterThan(1)
    await runExternal('unlock tables')
    expect(await results).toEqual(['done'])
  })
})
