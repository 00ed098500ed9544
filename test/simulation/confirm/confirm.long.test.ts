/**
 * Checks that the simulated PostgreSQL returns the same results as a real server. Both servers execute the statements
 * of one simulation run.
 */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { expect, test } from 'vitest'
import { migrationSql, partitionScript } from '../../../src/databases/postgres/system-tables/tables.ts'
import { postgresQueueSql } from '../../../src/components/queue/postgres/sql.ts'
import { serverMissing, startPostgres } from '../../support/dev-servers/servers.ts'
import { schemaOf } from '../postgres/schemas.ts'
import { historyClockSql, withHistoryClock, Replay } from './replay.ts'

const root = path.join(import.meta.dirname, '../../..')
const run = promisify(execFile)

/** The tables of the simulated app, as defined in `app.ts`. */
const tables = `create table counter (name text primary key, n bigint);
create table step (id text, name text, n bigint, position bigint);
create table effect (run bigint)`

async function recordHistory(...options: readonly string[]) {
  const folder = mkdtempSync(path.join(tmpdir(), 'headrace-history-'))
  const file = path.join(folder, 'heard.json')
  try {
    await run(process.execPath, ['scripts/simulate.mjs', '--help'], { cwd: root })
    await run(process.execPath, [path.join(root, '.cache/simulation/confirm/record.js'), file, ...options])
    return JSON.parse(readFileSync(file, 'utf8'))
  } finally {
    rmSync(folder, { recursive: true })
  }
}

/** Creates an empty real database for each simulated server, and returns the URLs. */
async function createDatabases(admin: pg.Client, url: string, partitions: number): Promise<Record<string, string>> {
  const urls: Record<string, string> = {}
  for (const name of ['home', 'other', 'third', 'queue']) {
    await admin.query(`create database ${name}`)
    const connectionString = url.replace(/postgres$/, name)
    const client = new pg.Client({ connectionString })
    await client.connect()
    for (const sql of [historyClockSql, migrationSql({}), withHistoryClock(postgresQueueSql('public')), tables]) await client.query(sql)
    if (name === 'home' && partitions > 1)
      for (let index = 0; index < partitions; index++) await client.query(partitionScript(schemaOf(index), 'headrace', 0))
    await client.end()
    urls[name] = connectionString
  }
  return urls
}

const histories = [
  ['two-servers', 'none', 2, 1],
  ['file-and-server', 'none', 3, 1],
  ['one-server', 'queue', 30, 1],
  ['one-server', 'events', 32, 1],
  ['home-and-two-servers', 'follow-ups', 6, 1],
  ['one-server', 'follow-ups', 8, 2],
  ['one-server', 'live', 9, 1],
] as const

test.skipIf(serverMissing('postgres') !== null).each(histories)(
  'a real PostgreSQL returns the same results as the simulated one: layout %s, component %s, seed %i, partitions %i',
  async (layout, component, seed, partitions) => {
    const { events, violations } = await recordHistory(String(seed), layout, component, String(partitions))
    expect(violations).toEqual([])
    // Effectively disable deadlock detection, because the replay follows simulated time and not real time.
    const server = await startPostgres({ args: ['-c', 'deadlock_timeout=10min'], maxConnections: 300 })
    const admin = new pg.Client({ connectionString: server.url })
    await admin.connect()
    try {
      const replay = new Replay(await createDatabases(admin, server.url, partitions), admin)
      await replay.run(events)
      expect(replay.differences.slice(0, 5).join('\n\n')).toBe('')
      expect(replay.comparedCount).toBeGreaterThan(100)
    } finally {
      await admin.end()
      await server.stop()
    }
  },
)
