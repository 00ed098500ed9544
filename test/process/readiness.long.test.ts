/** Tests the readiness and the metrics that a node reports while one of its processes is paused. */
import { readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { expect, onTestFinished, test } from 'vitest'
import { get, startNode, temporaryFolder } from '../cli/headrace.ts'
import { partsOf } from './processes.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))

const residentBytes = (pid: number): number => Number(/VmRSS:\s+(\d+)/.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))?.[1]) * 1024

test('a node reports the memory of all three processes, and is not ready while its owner is paused', async () => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const node = await startNode(app, `${folder.path}/data`)
  onTestFinished(async () => void (await node.stop('SIGKILL')))
  const edge = node.child.pid as number
  const [owner, reader] = [...partsOf(edge, 'owner'), ...partsOf(edge, 'reader')] as [number, number]
  const metric = async (name: string): Promise<number> => {
    const lines = (await (await fetch(`${node.url}/metrics`)).text()).split('\n')
    return Number(lines.find((line) => line.startsWith(`${name} `))?.slice(name.length))
  }
  const whileStopped = async (pid: number, check: () => Promise<void>): Promise<void> => {
    process.kill(pid, 'SIGSTOP')
    await check().finally(() => process.kill(pid, 'SIGCONT'))
  }
  const readersCounted = async (): Promise<number> =>
    ((await metric('process_resident_memory_bytes')) - residentBytes(edge) - residentBytes(owner)) / residentBytes(reader)

  await expect.poll(readersCounted).toBeCloseTo(1, 0)
  await whileStopped(reader, () => expect.poll(readersCounted).toBeCloseTo(1, 0))

  await whileStopped(owner, async () => {
    await expect.poll(async () => (await get(`${node.url}/readyz`)).body['detail']).toMatch(/^The owner does not respond/)
    expect(await metric('headrace_ready')).toBe(0)
  })
  await expect.poll(async () => (await get(`${node.url}/readyz`)).status).toBe(200)
})
