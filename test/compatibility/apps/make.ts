/**
 * Generates `<release>/apps`: the data of the test app (shop.ts) in each layout, in the state that a killed node of
 * that release leaves behind.
 *
 *   npx headrace run test/compatibility/apps/make.ts <release> [layout …]
 *
 * Run this script once per release. Never regenerate the files of a release.
 */
import { copyFileSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { type Server, startMariadb, startPostgres } from '../../support/dev-servers/servers.ts'
import { checkoutOf, runIn } from '../checkout.ts'
import { dumpOf, runSql } from '../dumps.ts'
import { epochTableOf, type Release, releases, releasesSince } from '../releases.ts'
import { environmentOf, type Layout, layouts, type ServerPlace } from './layouts.ts'
import { waiting } from './orders.ts'

const release = releases.find((each) => each === process.argv[2]) as Release
if (release === undefined) throw new Error(`Name a release: ${releases.join(', ')}.`)
const isFirst = release === releases[0]
const checkout = checkoutOf(release)

/** Runs SQL that keeps a SQLite file small, such as setting a small page size or truncating the WAL. */
function shrink(dataDir: string, name: string, sql: string): void {
  const file = new DatabaseSync(join(dataDir, name))
  file.exec(sql)
  file.close()
}

/**
 * Returns SQL that recreates the server's prepared transaction, because a dump does not include prepared transactions.
 * To find the transaction's rows, this function commits the transaction and compares a new dump with the dump `before`.
 */
async function preparedIn(place: ServerPlace, url: string, before: string): Promise<string> {
  const isPostgres = place === 'postgres'
  const [row] = await runSql(url, isPostgres ? 'select quote_literal(gid) as data from pg_prepared_xacts' : "xa recover format='SQL'")
  if (row === undefined) return ''
  const name = String(row['data'])
  await runSql(url, `${isPostgres ? 'commit prepared' : 'xa commit'} ${name}`)
  const rows = dumpOf(url)
    .match(/^INSERT [^;]*;$/gm)
    ?.filter((insert) => !before.includes(insert))
    .join('\n')
  return isPostgres
    ? `begin;\nselect from ${epochTableOf(release)} for share;\n${rows}\nprepare transaction ${name};\n`
    : `xa start ${name};\n${rows}\nxa end ${name};\nxa prepare ${name};\n`
}

async function make(layout: Layout, dataDir: string, servers: Map<ServerPlace, Server>): Promise<void> {
  const folder = join(import.meta.dirname, '..', release, 'apps', layout)
  rmSync(folder, { recursive: true, force: true })
  mkdirSync(folder, { recursive: true })
  const environment = await environmentOf(layout, dataDir, async (place) => {
    servers.set(place, await (place === 'postgres' ? startPostgres() : startMariadb()))
    return (servers.get(place) as Server).url
  })
  if (!isFirst && layout === 'files') environment['HOME_DATABASE'] = 'orders'
  const own = isFirst ? ['journal'] : layout === 'servers' ? ['home'] : []
  const files = [...Object.values(layouts[layout]).filter((place) => !servers.has(place as ServerPlace)), ...own].map(
    (name) => `${name}.sqlite`,
  )
  for (const name of files) shrink(dataDir, name, 'pragma page_size = 512; create table small (one integer); drop table small')
  if (servers.size > 0) runIn(checkout, ['dist/cli/main.js', 'migrate', 'stories/apps/app.ts'], environment, 'well')
  const story = ['--import', 'jiti/register', 'stories/apps/story.ts']
  runIn(checkout, [...story, 'first', join(folder, 'answers.json')], environment, 'killed')
  for (const name of files) shrink(dataDir, name, 'pragma wal_checkpoint(truncate)')
  // The number of the commit that contains the order 'decided'. After a kill, 0.2.0 and 0.4.0 first park all waiting commands,
  // 0.3.0 first parks one command, and later releases park none.
  const commits = release === '0.3.0' ? 2 : releasesSince('0.5.0').includes(release) ? 1 : waiting.length + 1
  const decided = isFirst ? 'commit.after-journal' : `${layout === 'postgres' ? 'acknowledge.before' : 'commit.after-decision'}:${commits}`
  runIn(checkout, [...story, 'second'], { ...environment, HEADRACE_CRASH_POINT: decided }, 'killed')
  for (const name of readdirSync(dataDir)) if (/\.sqlite(-wal|\.stamp)?$/.test(name)) copyFileSync(join(dataDir, name), join(folder, name))
  for (const [place, { url }] of servers) {
    const dump = dumpOf(url)
    writeFileSync(join(folder, `${place}.sql`), dump)
    const prepared = await preparedIn(place, url, dump)
    if (layout !== 'postgres' && !/'decided'|\(11, ?'e'/.test(prepared))
      throw new Error(`${place} has not prepared the order 'decided', so the kill missed its commit. Correct 'commits'.`)
    if (prepared !== '') writeFileSync(join(folder, `${place}.prepared.sql`), prepared)
  }
}

const chosen = process.argv.slice(3)
for (const layout of (chosen.length > 0 ? chosen : Object.keys(layouts)) as Layout[]) {
  const dataDir = mkdtempSync(join(tmpdir(), 'headrace-stored-'))
  const servers = new Map<ServerPlace, Server>()
  try {
    await make(layout, dataDir, servers)
  } finally {
    for (const server of servers.values()) await server.stop()
    rmSync(dataDir, { recursive: true })
  }
}
