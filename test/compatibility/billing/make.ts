/**
 * Generates `<release>/billing`: the data of the billing app (billing.ts) on each engine, in the state that a killed node
 * of that release leaves behind.
 *
 *   npx headrace run test/compatibility/billing/make.ts <release>
 *
 * Run this script once per release. Never regenerate the files of a release.
 */
import { copyFileSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { startMariadb, startPostgres } from '../../support/dev-servers/servers.ts'
import { checkoutOf, runIn } from '../checkout.ts'
import { dumpOf } from '../dumps.ts'
import { type Release, releasesSince } from '../releases.ts'

const releases = releasesSince('0.5.0')
const release = releases.find((each) => each === process.argv[2]) as Release
if (release === undefined) throw new Error(`Name a release: ${releases.join(', ')}.`)
const checkout = checkoutOf(release)

/** `home` is the SQLite file that has Headrace's records, if the engine does not store them itself. */
const engines = {
  sqlite: { start: null, home: 'billing.sqlite' },
  postgres: { start: startPostgres, home: null },
  mariadb: { start: startMariadb, home: 'home.sqlite' },
}

function shrink(path: string, sql: string): void {
  using file = new DatabaseSync(path)
  file.exec(sql)
}

function make(engine: string, home: string | null, dataDir: string, url: string | undefined): void {
  const folder = join(import.meta.dirname, '..', release, 'billing', engine)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const environment = { HEADRACE_DATA_DIR: dataDir, DATABASE_URL: url }
  if (home !== null) shrink(join(dataDir, home), 'pragma page_size = 512; create table small (one integer); drop table small')
  if (url !== undefined) runIn(checkout, ['dist/cli/main.js', 'migrate', 'stories/billing/app.ts'], environment, 'well')
  const story = ['--import', 'jiti/register', 'stories/billing/story.ts', join(folder, 'answers.json')]
  runIn(checkout, story, { ...environment, HEADRACE_CRASH_POINT: 'perform.after-last-failure' }, 'killed')
  if (home !== null) shrink(join(dataDir, home), 'pragma wal_checkpoint(truncate)')
  for (const name of readdirSync(dataDir)) if (/\.sqlite(\.stamp)?$/.test(name)) copyFileSync(join(dataDir, name), join(folder, name))
  if (url !== undefined) writeFileSync(join(folder, 'dump.sql'), dumpOf(url))
}

for (const [engine, { start, home }] of Object.entries(engines)) {
  const dataDir = mkdtempSync(join(tmpdir(), 'headrace-stored-'))
  const server = await start?.()
  try {
    make(engine, home, dataDir, server?.url)
  } finally {
    await server?.stop()
    rmSync(dataDir, { recursive: true })
  }
}
