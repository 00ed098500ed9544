/** Sends the same small crowd along each way from a caller to the owner, and checks who is served when. */
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { fastify as createFastify } from 'fastify'
import { expect, test, vi } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { headrace } from '../../src/edge/index.ts'
import { get, post, headrace as runCli, startNode } from '../cli/headrace.ts'
import { postHead, rawClient } from '../http/raw.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

const app = fileURLToPath(new URL('crowd-app.mjs', import.meta.url))
const poll = <T>(read: () => T) => expect.poll(read, { timeout: 30_000, interval: 20 })

type Environment = Readonly<Record<string, string>>
/** Resolves with the URL of the owner's node, and that of the node that the callers use. */
type Setup = (environment: Environment) => Promise<readonly [owner: string, callers?: string]>

async function start(environment: Environment): Promise<string> {
  const node = await startNode(app, temporaryFolder(), [], { environment })
  afterTest(() => node.stop('SIGKILL'))
  return node.url
}

const setups: Readonly<Record<string, Setup>> = {
  'under headrace start': async (environment) => [await start(environment)],
  'with partitions': async (environment) => [await start({ ...environment, PARTITIONS: '2' })],
  async 'through a standby'(environment) {
    const shared = { ...environment, SHOP_URL: await newDatabase('postgres') }
    await runCli(['migrate', app], { environment: shared, cwd: temporaryFolder() })
    return [await start(shared), await start(shared)]
  },
  async 'in the Fastify plugin'(environment) {
    for (const [name, value] of Object.entries({ ...environment, HEADRACE_DATA_DIR: temporaryFolder() })) vi.stubEnv(name, value)
    afterTest(() => vi.unstubAllEnvs())
    const fastify = createFastify()
    afterTest(() => fastify.close())
    await fastify.register(headrace, { app })
    const url = await fastify.listen({ port: 0, host: '127.0.0.1' })
    await poll(async () => (await fetch(`${url}/readyz`)).status).toBe(200)
    return [url]
  },
}

for (const [name, setup] of Object.entries(setups))
  test.skipIf(name.includes('standby') && serverMissing('postgres') !== null)(`a crowd waits ${name}`, { timeout: 120_000 }, async () => {
    const openFile = join(temporaryFolder(), 'open')
    const [owner, url = owner] = await setup({ OPEN_FILE: openFile })
    const metric = async (metricName: string): Promise<number> =>
      Number(new RegExp(`^headrace_waiting_room_${metricName} (.*)$`, 'm').exec(await (await fetch(`${owner}/metrics`)).text())?.[1])
    const waiting = (count: number) => poll(() => metric('callers')).toBe(count)
    const buy = async (id: string, sku = 'hot'): Promise<unknown> => (await post(url, 'sale.buy', id, { shop: 'one', sku })).body['result']

    const closed = post(url, 'sale.close', 'close', { shop: 'one', sku: 'door' })
    await poll(() => existsSync(`${openFile}.closed`)).toBe(true)
    const first = Array.from({ length: 5 }, (_, index) => buy(`first-${index}`))
    await waiting(1)
    const queue: Promise<unknown>[] = []
    while (queue.length < 8) await waiting(1 + queue.push(buy(`queue-${queue.length}`)))
    const bystander = buy('bystander', 'other')
    const leaver = await rawClient(url)
    const body = '{"shop":"one","sku":"hot"}'
    const headers = { 'content-type': 'application/json', 'content-length': String(body.length), 'idempotency-key': 'leaver' }
    leaver.send(postHead('/commands/sale.buy', headers) + body)
    await waiting(11)
    leaver.socket.destroy()
    await waiting(10)
    expect(await metric('oldest_seconds')).toBeGreaterThan(0)
    expect((await get(`${url}/outcomes/sale.buy/queue-7?routingValue=one`)).status).toBe(202)
    expect((await fetch(`${url}/readyz`)).status).toBe(200)

    writeFileSync(openFile, '')
    await closed
    expect((await Promise.all(first)).toSorted()).toEqual([1, 2, 3, 4, 5])
    expect(await bystander).toBe(7)
    expect(await Promise.all(queue)).toEqual([6, 8, 9, 10, 11, 12, 13, 14])
    expect(await buy('last')).toBe(15)
    const samples = async () => (await get(`${url}/admin/activity`)).body['samples'] as { roomSize: number; roomMs: number }[]
    if (!name.includes('plugin'))
      await poll(async () => (await samples()).some((each) => each.roomSize >= 10 && each.roomMs > 0)).toBe(true)
  })
