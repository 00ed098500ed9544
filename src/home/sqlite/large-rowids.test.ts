import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { sqlite } from '../../databases/sqlite/database.ts'
import { recordOf } from '../../../test/support/home/harness.ts'
import { copyAsIfKilled, newFolder, openOn, rowsIn } from '../../../test/support/home/sqlite/homes.ts'

const names = ['left', 'right']
const schema = 'create table if not exists post (id integer primary key, label text, anything)'
const open = (dataDir: string) => openOn(dataDir, names, { databases: names.map((name) => sqlite(name, { schema })) })

test('a rowid beyond 2^53 and small integers are stored exactly, and redone after a crash', async () => {
  const dataDir = newFolder()
  const home = await open(dataDir)
  for (const [index, id] of [2n ** 60n + 1n, 5n].entries()) {
    const batch = await home.begin(names, [])
    for (const name of names) expect(await batch.database(name).insertMany('post', [{ id, label: 7, anything: true }])).toBe(1)
    await (await batch.commit(recordOf({ position: index + 1 }))).visible
  }
  const crashed = copyAsIfKilled(dataDir)
  rmSync(join(crashed, 'right.sqlite-wal'))
  await (await open(crashed)).close()
  for (const name of names)
    expect(rowsIn(crashed, name, "select id || ' ' || label || ' ' || anything from post order by id")).toEqual([
      '5 7 1',
      '1152921504606846977 7 1',
    ])
})
