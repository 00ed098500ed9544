/** Tests operator actions on a PostgreSQL queue while a lock of another session blocks them. */
import pg from 'pg'
import { describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { createQueue } from '../index.ts'
import { postgresQueue } from './engine.ts'
import { postgresQueueSql } from './sql.ts'

const missing = serverMissing('postgres')

async function staged() {
  const url = await newDatabase('postgres')
  const queue = createQueue({ engine: postgresQueue({ url, timeoutMs: 20_000 }) })
  const [one, other] = [new pg.Client(url), new pg.Client(url)]
  await Promise.all([one.connect(), other.connect()])
  onTestFinished(async () => void (await Promise.all([queue.close(), one.end(), other.end()])))
  const heldUp = async () =>
    (await one.query('select from pg_locks where not granted and pg_backend_pid() = any (pg_blocking_pids(pid))')).rowCount
  const untilHeldUp = () => expect.poll(heldUp, { timeout: 20_000 }).toBeGreaterThan(0)
  return { queue, admin: await queue.declare('mails', { partitions: 1 }), one, other, untilHeldUp }
}

describe.skipIf(missing !== null)(`operator actions on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  it('a cancel locks no expired status row while it may still block, because two cancels would deadlock', async () => {
    const { queue, admin, one, untilHeldUp } = await staged()
    for (const key of ['', 'k']) await queue.producer.publish('mails', 1, { id: `id${key}`, key, track: true })
    await one.query("insert into headrace_queue_status values (1, 'default', 'expired', '', 0)")
    await one.query('begin; select from headrace_queue_part where partition = 0 for update')
    const cancelled = admin.cancel(['id', 'idk'])
    await untilHeldUp()
    await one.query('select from headrace_queue_status for update nowait; commit')
    expect(await cancelled).toBe(2)
    expect((await one.query("select from headrace_queue_status where id = 'expired'")).rowCount).toBe(0)
  })

  it('an upgrade lets an acknowledgement that is in progress finish', async () => {
    const { one, other, untilHeldUp } = await staged()
    await one.query('update headrace_queue_meta set version = 1')
    await one.query('begin; select from headrace_queue_place for update')
    const upgraded = other.query(postgresQueueSql())
    await untilHeldUp()
    await one.query('lock table headrace_queue_message in row exclusive mode nowait; commit')
    await upgraded
    expect((await one.query('select version from headrace_queue_meta')).rows).toEqual([{ version: 3 }])
  })

  it('a purge deletes the queued messages, even if an earlier publish commits during the purge', async () => {
    const { admin, one, other, untilHeldUp } = await staged()
    const publish = (id: string) => `select headrace_queue_publish(1, '[{"p":-1,"i":"${id}","k":"","h":"{}","b":"1","t":1}]')`
    await other.query(`begin; ${publish('later')}`)
    await one.query(publish('waited'))
    await one.query('begin; select from headrace_queue_part for update')
    const purged = admin.purge()
    await untilHeldUp()
    for (const client of [other, one]) await client.query('commit')
    await purged
    expect((await admin.peek()).map(({ id }) => id)).not.toContain('waited')
  })
})
