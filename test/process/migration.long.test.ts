/** Tests a node that is killed while it migrates the tables for a new version of its app. */
import { statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { spawnHeadrace, startNode } from '../cli/headrace.ts'
import { afterTest, rowsOf, temporaryFolder } from '../support/apps.ts'
import { DatabaseSync } from 'node:sqlite'
import { partsOf } from './processes.ts'

/**
 * The migration steps. The second step updates a row, and then inserts as many rows as the `workload` table specifies.
 * A test can therefore make that step run practically forever.
 */
const steps = [
  `create table item (price integer); insert into item values (1);
   create table workload (size integer); insert into workload values (1e15)`,
  `update item set price = price * 100;
   create table filler as with recursive counter (n) as
     (select 1 union all select n + 1 from counter where n < (select size from workload)) select n from counter`,
]

/** Only the second migration step writes this many bytes to the write-ahead log. */
const logBytesMin = 4 * 1024 ** 2

function appWith(folder: string, schema: readonly string[]): string {
  const file = join(folder, `version-${schema.length}.ts`)
  writeFileSync(
    file,
    `import { accept, command, defineApp } from 'headrace'
    import { sqlite } from 'headrace/sqlite'
    const shop = sqlite('shop', { schema: ${JSON.stringify(schema)} })
    const input = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
    const touch = command('touch', { input, key: () => 'one', databases: { shop }, run: () => accept() })
    export default defineApp({ name: 'shop', commands: [touch] })`,
  )
  return file
}

test('a node that is killed in the middle of a migration step applies the step once and completely at the next start', async () => {
  const folder = temporaryFolder()
  const dataDir = join(folder, 'data')
  const file = join(dataDir, 'shop.sqlite')
  const [oldVersion, newVersion] = [appWith(folder, steps.slice(0, 1)), appWith(folder, steps)]
  const state = () => rowsOf(file, 'select price, (select max(step) from headrace_schema) as step from item')
  await (await startNode(oldVersion, dataDir)).stop()

  const { child, ended } = spawnHeadrace(['start', newVersion, '--port', '0', '--data', dataDir])
  afterTest(() => child.kill('SIGKILL'))
  await expect.poll(() => statSync(`${file}-wal`).size, { interval: 10 }).toBeGreaterThan(logBytesMin)
  const pid = child.pid as number
  for (const each of [pid, ...partsOf(pid, 'owner')]) process.kill(each, 'SIGKILL')
  await ended
  expect(state()).toEqual([{ price: 1, step: 1 }])

  const database = new DatabaseSync(file, { timeout: 10_000 })
  database.exec('update workload set size = 3')
  database.close()
  await (await startNode(newVersion, dataDir)).stop()
  expect(state()).toEqual([{ price: 100, step: 2 }])
  expect(rowsOf(file, 'select n from filler')).toEqual([{ n: 1 }, { n: 2 }, { n: 3 }])
})
