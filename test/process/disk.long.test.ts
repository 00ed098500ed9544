/**
 * Tests a node whose disk is full or whose data files have disappeared. Callers and load balancers must learn of the
 * problem immediately.
 */
import { mkdirSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import { get, post, startNode } from '../cli/headrace.ts'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk } from '../crash/disk.ts'

const app = fileURLToPath(new URL('app.mjs', import.meta.url))
const diskBytes = 48 * 1024 ** 2
const why = whyNoSmallDisk()

describe.skipIf(why !== null)(`a small disk${skipSuffix(why)}`, () => {
  test('that is full makes the node refuse commands immediately and fail /readyz, until space is freed', async ({ onTestFinished }) => {
    const folder = smallDisk(diskBytes, onTestFinished)
    // A node that retried the batch would not refuse the command before the caller stops waiting.
    const environment = { HEADRACE_RETRY_BASE_MS: '60000', HEADRACE_RETRY_MAX_MS: '3600000' }
    const node = await startNode(app, join(folder, 'data'), [], { environment })
    onTestFinished(async () => void (await node.stop('SIGKILL')))
    const free = fill(folder, 0)
    // Send commands until one is refused. The first few commands may still fit into the free space of the last page.
    const refused = async (): Promise<{ readonly id: string; readonly code: unknown }> => {
      for (let n = 0; ; n++) {
        const { status, body } = await post(node.url, 'note.add', `full-${n}`, {})
        if (status !== 200) return { id: `full-${n}`, code: body['code'] }
      }
    }
    const { id, code } = await refused()
    expect(code).toBe('disk-full')
    expect(await get(`${node.url}/readyz`)).toMatchObject({ status: 503, body: { code: 'not-ready' } })
    const { findings } = (await get(`${node.url}/admin/doctor`)).body
    expect((findings as unknown[])[0]).toMatchObject({ check: 'disk', level: 'error' })
    free()
    await expect.poll(async () => (await get(`${node.url}/readyz`)).status, { timeout: 20_000 }).toBe(200)
    expect(await post(node.url, 'note.add', id, {})).toMatchObject({ status: 200, body: { status: 'committed' } })
  })

  test('whose data directory is replaced makes the node exit, instead of starting with an empty directory', async ({ onTestFinished }) => {
    const folder = smallDisk(diskBytes, onTestFinished)
    const dataDir = join(folder, 'data')
    const node = await startNode(app, dataDir)
    onTestFinished(async () => void (await node.stop('SIGKILL')))
    expect(await post(node.url, 'note.add', 'before', {})).toMatchObject({ status: 200 })
    renameSync(dataDir, join(folder, 'away'))
    mkdirSync(dataDir)
    expect(await node.ended).toMatchObject({ code: 1, stdout: expect.stringContaining('deleted or replaced') as string })
  })
})
