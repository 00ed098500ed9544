/** Moves a shard as docs/operate/shards.md describes, first with a dump and then with a standby, while money is in transit to it. */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { delimiter, dirname } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { expect, it, onTestFinished } from 'vitest'
import { programPath } from '../../src/tools/dev-servers/binaries.ts'
import { serverMissing, startPostgres } from '../support/dev-servers/servers.ts'
import { accountIn } from '../support/partitions/bank.ts'
import { skipSuffix } from '../crash/disk.ts'
import { temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { onPostgres } from './databases.ts'
import { headrace, type Node, post, startNode } from './headrace.ts'

const missing = serverMissing('postgres')
const file = fileURLToPath(new URL('partitioned-app.mjs', import.meta.url))
const page = readFileSync(new URL('../../docs/operate/shards.md', import.meta.url), 'utf8')
const [stays, moves] = [accountIn(0, 2), accountIn(1, 2)]
const patiently = { timeout: 60_000 }

const withoutDatabase = (url: string): string => url.slice(0, url.lastIndexOf('/'))

it.skipIf(missing !== null)(
  `a moved shard keeps its ids, and gets each waiting follow-up once${skipSuffix(missing)}`,
  async () => {
    await using second = await startPostgres()
    const [fixed, original] = [await newDatabase('postgres'), await newDatabase('postgres')]
    const name = new URL(original).pathname.slice(1)
    const folder = temporaryFolder()
    const environmentOf = (url: string) => ({ environment: { BANK_URLS: `${fixed} ${url}` } })
    const startOn = async (url: string): Promise<Node> => {
      const node = await startNode(file, folder, [], environmentOf(url))
      onTestFinished(async () => void (await node.stop('SIGKILL')))
      return node
    }
    const runBlock = (index: number): Promise<unknown> => {
      const script = [...page.matchAll(/```sh\n([^`]*)```/g)][index]?.[1]?.replaceAll('shop_1', name) ?? 'false'
      const PATH = `${dirname(programPath('postgres'))}${delimiter}${process.env['PATH']}`
      return promisify(execFile)('sh', ['-ec', script], {
        cwd: folder,
        env: { PATH, OLD: withoutDatabase(original), NEW: withoutDatabase(second.url) },
      })
    }
    const transfer = async ({ url }: Node, id: string): Promise<void> =>
      expect(await post(url, 'transfer', id, { account: stays, to: moves, amount: 10 })).toMatchObject({ status: 200 })
    const deposit = ({ url }: Node) => post(url, 'deposit', 'once', { account: moves, amount: 1 })
    const balanceIn = async (url: string): Promise<unknown> => (await onPostgres(url, 'select balance from account'))[0]?.['balance']
    const followUpsIn = async (url: string): Promise<number> =>
      (await onPostgres(url, 'select from headrace_g1_p1.headrace_follow_up')).length

    expect(await headrace(['migrate', file], environmentOf(original))).toMatchObject({ code: 0 })
    const oldNode = await startOn(original)
    const deposited = await deposit(oldNode)
    await runBlock(0)
    await transfer(oldNode, 'dump')
    await runBlock(1)
    const restored = `${withoutDatabase(second.url)}/${name}`
    const newNode = await startOn(restored)
    await expect.poll(() => balanceIn(restored), patiently).toBe(11)
    await expect.poll(() => deposit(oldNode), patiently).toEqual(deposited)
    expect(await oldNode.stop()).toMatchObject({ code: 0 })
    expect(await balanceIn(`${original}_moved`)).toBe(1)
    // The old node may have stopped before the new one took over the other shard, and allow-perform needs every owner.
    await expect.poll(() => post(newNode.url, 'deposit', 'owned', { account: stays, amount: 1 }), patiently).toMatchObject({ status: 200 })

    await post(newNode.url, 'remind', 'paused', { account: moves, amount: 1 })
    expect(await followUpsIn(restored)).toBe(1)
    expect(newNode.output()).toContain('perform is not called')
    const allowed = await headrace(['scheduled', 'allow-perform', '--url', newNode.url])
    expect(allowed.code, allowed.stderr).toBe(0)
    await expect.poll(() => followUpsIn(restored), patiently).toBe(0)

    await using third = await startPostgres({ follows: second })
    await expect.poll(() => onPostgres(second.url, "select from pg_stat_replication where state = 'streaming'"), patiently).toHaveLength(1)
    await second.kill('SIGINT')
    await transfer(newNode, 'switch')
    await onPostgres(third.url, 'select pg_promote()')
    const promoted = `${withoutDatabase(third.url)}/${name}`
    const lastNode = await startOn(promoted)
    expect(await newNode.stop()).toMatchObject({ code: 0 })
    await post(lastNode.url, 'remind', 'performed', { account: moves, amount: 1 })
    await expect.poll(() => Promise.all([balanceIn(promoted), followUpsIn(promoted)]), patiently).toEqual([21, 0])
    expect(await deposit(lastNode)).toEqual(deposited)
    await lastNode.stop()
  },
  240_000,
)
