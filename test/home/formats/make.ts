/**
 * Makes the files of a home in the format of today, as a killed node leaves them:
 *
 *   npx headrace run test/home/formats/make.ts
 *
 * They stand in the folder with the number of the format, and every later version
 * must start on them (formats.test.ts). Once a version with the format is released,
 * its files are never made again.
 */
import { copyFileSync, mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
import { sqlite } from '../../../src/databases/sqlite/database.ts'
import type { DecidingHome } from '../../../src/home/contract.ts'
import { commitOf, deadOf, entryOf, outcomeOf, recordOf } from '../../../src/home/harness.ts'
import { openHomeAlone } from '../../../src/home/open.ts'
import { formatVersion } from '../../../src/home/sqlite/mark.ts'

const names = ['left', 'right']
/** An index of ids is written when a quarter of it is over. */
const outcomeRetentionMs = 400
const at = 1_700_000_000_000

export function openFormat(dataDir: string): Promise<DecidingHome> {
  const schema = ['create table item (id text primary key not null, n integer not null)']
  return openHomeAlone({
    app: 'formats',
    dataDir,
    databases: names.map((name) => sqlite(name, { schema })),
    home: 'left',
    outcomeRetentionMs,
    queue: { name: null, leave: false },
  })
}

async function make(dataDir: string): Promise<void> {
  // Small pages make small files.
  for (const name of names) {
    const file = new DatabaseSync(join(dataDir, `${name}.sqlite`))
    file.exec('pragma page_size = 512; create table small (one integer); drop table small')
    file.close()
  }
  const first = await openFormat(dataDir)
  await commitOf(first, { position: 2, outcomes: [outcomeOf(entryOf(1), 'committed', at), outcomeOf(entryOf(2), 'rejected', at)] })
  await new Promise((resolve) => setTimeout(resolve, outcomeRetentionMs / 2))
  await first.prune()
  await first.close()

  const home = await openFormat(dataDir)
  await home.append([entryOf(3), entryOf(4, { key: 'other' })])
  await home.decisions.decideAbort('gid', ['server'])
  const batch = await home.begin(names, ['id-5'])
  for (const name of names) await batch.database(name).insertMany('item', [{ id: 'id-5', n: 5 }])
  const dead = entryOf(6, { key: 'dead' })
  await batch.commit(
    recordOf({
      position: 7,
      outcomes: [outcomeOf(entryOf(5), 'committed', at), outcomeOf(dead, 'failed', at)],
      dead: [deadOf(dead, true)],
      parked: [entryOf(7, { key: 'dead' })],
      blocked: [{ key: 'dead', retryAt: null }],
      events: [{ topic: 'things', key: 'k', id: 'event', headers: '{}', body: '{"n":5}', at }],
    }),
  )
}

if (process.argv[1]?.endsWith('make.ts')) {
  const dataDir = mkdtempSync(join(tmpdir(), 'headrace-format-'))
  const folder = join(import.meta.dirname, String(formatVersion))
  await make(dataDir)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  for (const name of readdirSync(dataDir)) if (/sqlite(-wal)?$/.test(name)) copyFileSync(join(dataDir, name), join(folder, name))
  rmSync(dataDir, { recursive: true })
  process.exit()
}
