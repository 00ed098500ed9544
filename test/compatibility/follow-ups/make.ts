/**
 * Generates `<release>/follow-ups`: the data of the diary app (diary.ts) in each layout, in the state that a killed node
 * of that release leaves behind.
 *
 *   npx headrace run test/compatibility/follow-ups/make.ts <release> [layout …]
 *
 * Run this script once per release. Never regenerate the files of a release.
 */
import { cpSync, mkdirSync, mkdtempSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { startPostgres } from '../../support/dev-servers/servers.ts'
import { checkoutOf, runIn } from '../checkout.ts'
import { dumpOf, runSql } from '../dumps.ts'
import { type Release, releasesSince } from '../releases.ts'
import { dumpsOf, environmentOf, type Layout, layouts } from './layouts.ts'

const releases = releasesSince('0.4.0')
const release = releases.find((each) => each === process.argv[2]) as Release
if (release === undefined) throw new Error(`Name a release: ${releases.join(', ')}.`)
const checkout = checkoutOf(release)

/** Runs SQL that keeps a SQLite file small, such as setting a small page size or truncating the WAL. */
function shrink(path: string, sql: string): void {
  mkdirSync(dirname(path), { recursive: true })
  const file = new DatabaseSync(path)
  file.exec(sql)
  file.close()
}

function sqliteFilesOf(layout: Layout, dataDir: string): string[] {
  const { databases, partitions } = layouts[layout]
  if (databases > 0) return []
  return Array.from({ length: partitions }, (_, index) => join(dataDir, partitions === 1 ? '' : `partition-${index}`, 'diary.sqlite'))
}

async function make(layout: Layout, dataDir: string, serverUrl: string): Promise<void> {
  const folder = join(import.meta.dirname, '..', release, 'follow-ups', layout)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const urls = new Map<string, string>()
  for (const dump of dumpsOf(layout)) {
    const name = `${layout}-${urls.size}`.replaceAll('-', '_')
    await runSql(serverUrl, `create database ${name}`)
    urls.set(dump, new URL(`/${name}`, serverUrl).href)
  }
  const environment = environmentOf(layout, dataDir, [...urls.values()])
  const files = sqliteFilesOf(layout, dataDir)
  for (const path of files) shrink(path, 'pragma page_size = 512; create table small (one integer); drop table small')
  if (urls.size > 0) runIn(checkout, ['dist/cli/main.js', 'migrate', 'stories/follow-ups/app.ts'], environment, 'well')
  const story = ['--import', 'jiti/register', 'stories/follow-ups/story.ts', join(folder, 'answers.json')]
  runIn(checkout, story, { ...environment, HEADRACE_CRASH_POINT: layouts[layout].crashPoint }, 'killed')
  // The data in `apps` already covers a WAL that a killed node has left behind.
  for (const path of files) shrink(path, 'pragma wal_checkpoint(truncate)')
  if (files.length > 0)
    cpSync(dataDir, folder, {
      recursive: true,
      filter: (path) => statSync(path).isDirectory() || /\.(?:sqlite|stamp|partitions\.json)$/.test(path),
    })
  for (const [dump, url] of urls) writeFileSync(join(folder, dump), dumpOf(url))
}

const chosen = process.argv.slice(3)
const server = await startPostgres()
try {
  for (const layout of (chosen.length > 0 ? chosen : Object.keys(layouts)) as Layout[]) {
    const dataDir = mkdtempSync(join(tmpdir(), 'headrace-stored-'))
    try {
      await make(layout, dataDir, server.url)
    } finally {
      rmSync(dataDir, { recursive: true })
    }
  }
} finally {
  await server.stop()
}
