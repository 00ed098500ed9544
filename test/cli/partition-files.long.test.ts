/** Tests the subcommands that read or write a data directory, and the outcomes over HTTP, for an app whose partitions are SQLite files. */
import { cpSync, existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest'
import { createClient } from '../../src/client/node.ts'
import { openToWrite } from '../../src/connections/sqlite/file.ts'
import { accountIn, bank, start } from '../support/partitions/bank.ts'
import { rowsOf } from '../support/apps.ts'
import { type CliResult, get, headrace, type Node, onlyDocument, post, startNode, temporaryFolder } from './headrace.ts'

const file = fileURLToPath(new URL('partitioned-app.mjs', import.meta.url))
const folder = temporaryFolder()
const [data, backup] = [join(folder.path, 'data'), join(folder.path, 'backup')]
// The second value must be encoded in a URL.
const accounts = [accountIn(0, 2), `${accountIn(1, 2)}/ä &+`] as const
const patiently = { timeout: 30_000 }
let node: Node

const refusal = (text: string): object => ({ stderr: expect.stringContaining(text) })
const homeOf = (dataDir: string, index: number): string => join(dataDir, `partition-${index}`, 'bank.sqlite')
const totalIn = (dataDir: string): number =>
  [0, 1]
    .flatMap((index) => rowsOf<{ balance: number }>(homeOf(dataDir, index), 'select balance from account'))
    .reduce((sum, { balance }) => sum + balance, 0)

beforeAll(async () => {
  node = await startNode(file, data, [], { environment: { PARTITIONS: '2' } })
  for (const account of accounts) {
    await post(node.url, 'deposit', 'same', { account, amount: 50 })
    await post(node.url, 'deposit', 'dead', { account, amount: 0 })
  }
})
afterAll(async () => {
  await node.stop()
  folder.drop()
})

describe('an id that two partitions have', () => {
  it('is told apart by the routing value, in a request, an event stream and the command line', async () => {
    for (const account of accounts) {
      const url = `${node.url}/outcomes/deposit/same?routingValue=${encodeURIComponent(account)}`
      expect((await get(url)).body['result']).toEqual({ account })
      expect(await (await fetch(url, { headers: { accept: 'text/event-stream' } })).text()).toContain(JSON.stringify({ account }))
    }
    const account = accounts[1]
    const words = ['outcomes', 'get', 'deposit', 'same', '--json']
    const sources = [
      ['--url', node.url],
      ['--url', node.url, '--tenant', 'default'],
      ['--data', data],
    ]
    for (const found of await Promise.all(sources.map((source) => headrace([...words, ...source, '--routing-value', account]))))
      expect(onlyDocument(found)['result']).toEqual({ account })
    expect((await headrace([...words.slice(0, -1), '--data', data])).stderr).toContain('Add --routing-value')
    expect(await get(`${node.url}/outcomes/deposit/same?routingValue=`)).toMatchObject({ status: 400 })
  })

  it('gets a 202 response and a bulk line that name the routing value, with which the client polls', async () => {
    const input = { account: accounts[1], to: accounts[0], amount: 1 }
    const send = (type: string, body: unknown): Promise<Response> =>
      fetch(`${node.url}/commands/transfer`, {
        method: 'POST',
        headers: { 'content-type': type, 'idempotency-key': 'single', prefer: 'respond-async' },
        body: JSON.stringify(body),
      })
    const location = (await send('application/json', input)).headers.get('location')
    expect(location).toBe(`/outcomes/transfer/single?routingValue=${encodeURIComponent(input.account)}`)
    expect(await (await send('application/x-ndjson', { id: 'line', input })).json()).toMatchObject({ routingValue: input.account })

    const urls: string[] = []
    const withoutWait: typeof fetch = (url, options) => {
      urls.push(String(url))
      return fetch(url, { ...options, headers: { ...options?.headers, prefer: 'respond-async' } })
    }
    await createClient<ReturnType<typeof bank>['app']>({ urls: [node.url], fetch: withoutWait }).transfer(input, { id: 'polled' })
    expect(urls.at(-1)).toBe(`${node.url}${location?.replace('single', 'polled')}`)
  })
})

it('lists the dead letters of all partitions, even if --data names one partition', async () => {
  for (const source of [data, homeOf(data, 1)]) {
    const lines = (await headrace(['dlq', 'ls', '--data', source, '--json'])).stdout.trim().split('\n')
    expect(lines.map((line) => (JSON.parse(line) as { position: number }).position % 2).sort()).toEqual([0, 1])
  }
})

describe('a backup', () => {
  const restore = (from: string, to: string, environment = {}): Promise<CliResult> =>
    headrace(['restore', from, '--data', to, '--replace'], { environment })

  it('conserves the money that is in transit between the partitions of a running app', async () => {
    let isRunning = true
    const senders = Array.from({ length: 8 }, async (_, sender) => {
      const [account, to] = sender % 2 === 0 ? accounts : accounts.toReversed()
      for (let n = 0; isRunning; n++) await post(node.url, 'transfer', `${sender}-${n}`, { account, to, amount: n + 1 })
    })
    const copied = await headrace(['backup', backup, '--data', data, '--json']).finally(() => (isRunning = false))
    await Promise.all(senders)
    expect(onlyDocument(copied)).toMatchObject({ dead: 2, files: [{ name: 'partition-0/bank' }, { name: 'partition-1/bank' }] })
    expect(await restore(backup, data)).toMatchObject(refusal('running node'))

    const dataDir = join(folder.path, 'restored')
    expect(await restore(backup, dataDir)).toMatchObject({ code: 0 })
    expect(existsSync(join(dataDir, 'bank.partitions.json'))).toBe(true)
    await start(bank(null, { dataDir, partitions: 2 }))
    const inTransit = (): unknown[] => [0, 1].flatMap((index) => rowsOf(homeOf(dataDir, index), 'select 1 from headrace_follow_up'))
    await expect.poll(() => [inTransit().length, totalIn(dataDir)], patiently).toEqual([0, 100])
  })

  it('blocks the other partitions until a partition has finished its commit', async () => {
    const [first, second] = [openToWrite(homeOf(data, 0)), openToWrite(homeOf(data, 1))]
    const target = join(folder.path, 'blocked')
    second.exec("pragma busy_timeout = 10000; begin immediate; insert into account values ('late', 0, 0)")
    const copied = headrace(['backup', target, '--data', data])
    await vi.waitFor(() => expect(() => first.exec('pragma busy_timeout = 0; begin immediate; rollback')).toThrow('locked'), patiently)
    second.exec('commit')
    for (const each of [first, second]) each.close()
    expect(await copied).toMatchObject({ code: 0 })
    expect(rowsOf(homeOf(target, 1), "select 1 from account where id = 'late'")).toHaveLength(1)
  })

  it('is restored with all of its partitions or not at all', async () => {
    const [damaged, dataDir] = [join(folder.path, 'damaged'), join(folder.path, 'killed')]
    expect(await restore(join(backup, 'partition-0'), dataDir)).toMatchObject(refusal('can only be restored together'))
    cpSync(backup, damaged, { recursive: true })
    writeFileSync(join(damaged, 'partition-1', 'SHA256SUMS'), `${'0'.repeat(64)}  bank.sqlite\n`)
    expect(await restore(damaged, dataDir)).toMatchObject(refusal('does not match its checksum'))
    expect(existsSync(homeOf(dataDir, 0))).toBe(false)

    expect(await restore(backup, dataDir, { HEADRACE_CRASH_POINT: 'restore.before-end:1' })).toMatchObject({ signal: 'SIGKILL' })
    await expect(start(bank(null, { dataDir, partitions: 2 }))).rejects.toThrow('Run headrace restore again')
    expect(await restore(backup, dataDir)).toMatchObject({ code: 0 })
    await (await start(bank(null, { dataDir, partitions: 2 }))).app.stop()
  })
})

it('is examined by the doctor, which notices a missing partition', async () => {
  const examine = async (): Promise<unknown[]> =>
    onlyDocument<{ findings: unknown[] }>(await headrace(['doctor', '--data', data, '--json'])).findings
  expect(await examine()).toContainEqual(expect.objectContaining({ check: 'owner', level: 'info' }))
  await node.stop()
  rmSync(join(data, 'partition-0'), { recursive: true })
  const findings = await examine()
  expect(findings).toContainEqual(
    expect.objectContaining({ check: 'database partition-1/bank.sqlite', found: expect.stringContaining('1 dead') }),
  )
  expect(findings).toContainEqual(expect.objectContaining({ check: 'partitions', level: 'error' }))
  expect(await headrace(['backup', join(folder.path, 'half'), '--data', data])).toMatchObject(refusal('is missing'))
})
