import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { start } from '../support/partitions/bank.ts'
import { headrace } from '../cli/headrace.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { ledger } from './ledger.ts'
import { newSite } from './site.ts'

const missing = serverMissing('postgres')
const fileOf = (name: string): string => fileURLToPath(new URL(name, import.meta.url))

describe.skipIf(missing !== null)(`headrace partitions${skipSuffix(missing)}`, { timeout: 120_000 }, () => {
  test('refuses SQLite files and shards, and names the remedy', async () => {
    const args = ['partitions', 'set', '4', fileOf('fixed.mjs'), '--yes']
    expect(await headrace(args)).toMatchObject({ code: 1, stderr: expect.stringContaining('a new data directory') })
    const environment = { SHARDS: `${await newDatabase('postgres')} ${await newDatabase('postgres')}` }
    expect(await headrace(args, { environment })).toMatchObject({ code: 1, stderr: expect.stringContaining('move whole shards') })
  })

  test('changes nothing without a confirmation, and changes the database that --url names', async () => {
    const { url } = await newSite()
    await (await start(ledger(url))).app.stop()
    const environment = { LEDGER_URL: await newDatabase('postgres'), ADMIN_URL: url }
    const run = (...args: string[]): Promise<unknown> =>
      headrace(['partitions', ...args, fileOf('app.mjs'), '--url', 'ledger=env:ADMIN_URL'], { environment })
    expect(await run('set', '2')).toMatchObject({ code: 2, stderr: expect.stringContaining('--yes') })
    expect(await run('set', '2', '--yes')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('ledger now has 2 partitions.'),
      stderr: expect.stringContaining("Set partitions: 2 in the app's file"),
    })
    expect(await run('show')).toMatchObject({ code: 0, stdout: expect.stringMatching(/partition 1 +headrace_g1_p1/) })
  })
})
