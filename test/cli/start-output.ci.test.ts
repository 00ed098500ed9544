/** Tests what `headrace start` tells an operator about schedules and stacks, and that callers learn nothing of a stack. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { freePort } from '../../src/std/net/free-port.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { get, headrace, post, spawnHeadrace, startNode } from './headrace.ts'

/** The compiler removes the interface, which must not shift the lines below it. */
const source = `import { accept, command, defineApp } from 'headrace'
import { sqlite } from 'headrace/sqlite'
interface Lot {
  readonly photos: readonly string[]
}
const coverOf = (lot: Lot): string => lot.photos[0].trim()
const input = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
const common = { input, key: ({ id }) => id, retries: 0, databases: { db: sqlite('db') } }
const feature = command('lot.feature', { ...common, run: () => accept(coverOf({ photos: [] })) })
const count = command('lot.count', { ...common, run: async ({ databases: { db } }) => accept(await db.sql\`select nothing\`) })
const scheduled = { command: feature, input: { id: 'all' } }
const schedules = {
  'century-report': { ...scheduled, cron: '0 0 3 1 1 * 2100', timezone: 'Europe/Berlin' },
  launch: { ...scheduled, cron: '0 0 0 1 1 * 2020' },
}
const partitions = Number(process.env.PARTITIONS ?? 1)
export default defineApp({ name: 'auction', commands: [feature, count], schedules, partitions, partitionBy: 'id' })
`
const frame = /at coverOf \(.*app\.ts:6:\d+\)/

function writeApp(): string {
  const file = join(temporaryFolder(), 'app.ts')
  writeFileSync(file, source)
  return file
}

test('the terminal shows the next times and a stack, and only operators get that stack after a restart', async () => {
  const [app, data, port] = [writeApp(), temporaryFolder(), await freePort()]
  const first = spawnHeadrace(['start', app, '--port', String(port), '--data', data])
  afterTest(() => first.child.kill() && first.ended)
  expect(await first.line(/schedules/)).toBe('  schedules  century-report next on Fri 2100-01-01 03:00 Europe/Berlin')
  const failed = await post(`http://127.0.0.1:${port}`, 'lot.feature', 'a', { id: 'vase' })
  await expect.poll(first.output, { timeout: 10_000 }).toMatch(new RegExp(`dead-lettered.*\n +TypeError\n +${frame.source}`))
  first.child.kill()
  await first.ended

  const node = await startNode(app, data)
  afterTest(node.stop)
  const position = String(failed.body['position'])
  expect((await headrace(['dlq', 'show', position, '--url', node.url])).stdout).toMatch(new RegExp(`stack\n +TypeError\n +${frame.source}`))
  for (const path of [`dead-letters/${position}`, 'attention', `commands/story?ref=${encodeURIComponent('lot.feature/default/a')}`])
    expect(JSON.stringify((await get(`${node.url}/admin/${path}`)).body), path).toMatch(frame)

  // The first start would hide a stack that is too short, because compiling the app also raises the number of frames.
  await post(node.url, 'lot.count', 'b', { id: 'vase' })
  await expect.poll(node.output, { timeout: 10_000 }).toMatch(/at run \(.*app\.ts:10:/)

  const repeated = await post(node.url, 'lot.feature', 'a', { id: 'vase' })
  for (const response of [failed, repeated, await get(`${node.url}/outcomes/lot.feature/a`)]) {
    expect(response.body).toMatchObject({ code: 'handler-failed' })
    expect(JSON.stringify(response)).not.toMatch(/TypeError|coverOf|stack/)
  }
})

test('a node with partitions logs the next times once, and starts although a schedule has ended', async () => {
  const node = await startNode(writeApp(), temporaryFolder(), ['--log-level', 'info'], { environment: { PARTITIONS: '2' } })
  const { stdout } = await node.stop()
  expect(stdout.split('\n').flatMap((line) => (line.includes('schedule') ? [JSON.parse(line)] : []))).toMatchObject([
    {
      msg: "The schedules fire next: 'century-report' on Fri 2100-01-01 03:00 Europe/Berlin.",
      schedules: [{ nextAt: Date.UTC(2100, 0, 1, 2) }, { nextAt: null }],
    },
    { level: 40, msg: expect.stringContaining("'launch' has no next time") },
  ])
})
