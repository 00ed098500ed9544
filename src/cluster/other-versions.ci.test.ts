/** Tests that nodes of different Headrace versions never work together. */
import { describe, expect, it, onTestFinished } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import { nextEvent } from '../../test/support/apps.ts'
import { connectClient, countingApp, createDatabase, nodes, startApp } from '../../test/support/cluster/harness.ts'
import { nodeInfo } from '../../test/support/cluster/node-info.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { version } from '../process/package-info.ts'

const missing = serverMissing('postgres')
const patiently = { timeout: 15_000 }
const bothVersions = `'old' runs Headrace 0.0.1, and this node runs Headrace ${version}.`
const partitioned = { partitions: 2, partitionBy: 'id' }

/** Writes the heartbeats of a node that does not check versions. After `crash`, its row stays in home. */
async function startOldNode(url: string): Promise<{ crash(): Promise<void> }> {
  const client = await connectClient(url)
  const about = JSON.stringify({ ...nodeInfo, version: '0.0.1', challenge: 'old-challenge' })
  const beat = () =>
    client.query(
      `insert into headrace.headrace_node as known (name, life, joined, beat, beat_at, draining, about) values ('old', 'old', 9, 1, now(), false, $1)
       on conflict (name) do update set beat = known.beat + 1, beat_at = now()`,
      [about],
    )
  let last = beat()
  await last
  const timer = setInterval(() => {
    last = last.then(beat)
  }, 100)
  const crash = async (): Promise<void> => {
    clearInterval(timer)
    await last
  }
  onTestFinished(crash)
  return { crash }
}

const takeOverSql = `update headrace.headrace_home set node = 'old', owner = 'old', newer_owner = 'old', closed = false, epoch = epoch + 1`

describe.skipIf(missing !== null)(`a node of another version${skipSuffix(missing)}`, () => {
  it.each([{}, partitioned])('prevents the start of an app with %o until that node has crashed', async (options) => {
    const url = await createDatabase()
    await (await startApp(countingApp(url, options))).app.stop()
    const old = await startOldNode(url)
    const refusal = { code: 'node-version-differs', message: expect.stringContaining(bothVersions) as string }
    await expect(startApp(countingApp(url, options))).rejects.toMatchObject(refusal)
    await old.crash()
    const { app, add } = await startApp(countingApp(url, { ...options, nodeName: 'new' }))
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    expect(await nodes(app)).toMatchObject([{ name: 'new' }])
  })

  it('that starts later gets no link and no handover', async () => {
    const url = await createDatabase()
    const client = await connectClient(url)
    const { app, add } = await startApp(countingApp(url, { nodeName: 'new' }))
    const warning = nextEvent('headrace:notice', ({ message }) => message.includes(bothVersions))
    await startOldNode(url)
    await client.query(`update headrace.headrace_home set successor = 'old'`)
    await warning
    const ownRow = async () => (await client.query(`select beat::int, about::json from headrace.headrace_node where name = 'new'`)).rows[0]
    const { beat } = await ownRow()
    await expect.poll(async () => (await ownRow()).beat, patiently).toBeGreaterThan(beat + 3)
    expect((await ownRow()).about.repeats).toEqual([])
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
    expect((await client.query('select node, epoch::int from headrace.headrace_home')).rows).toEqual([{ node: 'new', epoch: 1 }])
  })

  it('that has taken over makes the other nodes unready until it has crashed', async () => {
    const url = await createDatabase()
    const { app, add } = await startApp(countingApp(url, { nodeName: 'new' }))
    const old = await startOldNode(url)
    await (await connectClient(url)).query(takeOverSql)
    await expect.poll(async () => (await app.status()).reason, patiently).toContain(bothVersions)
    await old.crash()
    await expect.poll(async () => (await app.status()).reason, patiently).toBeNull()
    expect(await app.submit(add, { id: 'one' })).toMatchObject({ status: 'committed' })
  })
})
