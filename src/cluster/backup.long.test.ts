/** Uses pg_dump and pg_restore to verify the statements about backups in docs/engines/postgres.md. */
import { execFile } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../test/crash/disk.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import { postgres } from '../databases/postgres/database.ts'
import { sqlite } from '../databases/sqlite/database.ts'
import { newFolder, rowsIn } from '../../test/support/home/sqlite/homes.ts'
import { accept, command, defineApp } from '../entries/index.ts'
import { programPath } from '../tools/dev-servers/binaries.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { connectClient, countingApp, createDatabase, startApp } from '../../test/support/cluster/harness.ts'

const missing = serverMissing('postgres')
const run = promisify(execFile)

async function dump(url: string, ...options: string[]): Promise<string> {
  const file = join(newFolder(), `${randomUUID()}.dump`)
  await run(programPath('pg_dump'), ['--format=custom', `--file=${file}`, ...options, url])
  return file
}

/** Restores the dump files into a new database, and returns the URL of that database. */
async function restore(...files: string[]): Promise<string> {
  const url = await newDatabase('postgres')
  for (const file of files) await run(programPath('pg_restore'), ['--single-transaction', `--dbname=${url}`, file])
  return url
}

async function counted(url: string): Promise<number> {
  const { rows } = await (await connectClient(url)).query('select coalesce(sum(n), 0)::int as n from counter')
  return rows[0].n
}

/** Starts a node. Returns a function that submits the commands numbered `from` to `to - 1`, and expects each command to commit. */
async function nodeOn(url: string): Promise<(from: number, to: number) => Promise<void>> {
  const { app, add } = await startApp(countingApp(url))
  return async (from, to) => {
    const sent = Array.from({ length: to - from }, (_, index) => app.submit(add, { id: 'hot' }, { id: `id-${from + index}` }))
    for (const { status } of await Promise.all(sent)) expect(status).toBe('committed')
  }
}

describe.skipIf(missing !== null)(`a backup of PostgreSQL${skipSuffix(missing)}`, () => {
  test('taken as one dump under load applies each command exactly once when all commands are resent', async () => {
    const url = await createDatabase()
    const send = await nodeOn(url)
    let [sent, goesOn] = [5, true]
    await send(0, sent)
    const load = (async () => {
      for (; goesOn; sent += 5) await send(sent, sent + 5)
    })()
    const file = await dump(url)
    goesOn = false
    await load
    const copy = await restore(file)
    expect(await counted(copy)).toBeGreaterThanOrEqual(5)
    expect(await counted(copy)).toBeLessThan(sent)
    await (await nodeOn(copy))(0, sent)
    expect(await counted(copy)).toBe(sent)
  })

  test('taken as two dumps at different times loses commands, or applies them twice', async () => {
    const url = await createDatabase()
    const send = await nodeOn(url)
    // Leave out the rows of the `step` table. Its primary key would prevent a command from being applied twice.
    const parts = async () => ({
      app: await dump(url, '--exclude-schema=headrace', '--exclude-table-data=step'),
      headrace: await dump(url, '--schema=headrace'),
    })
    await send(0, 5)
    const early = await parts()
    await send(5, 10)
    const late = await parts()
    const afterAllAgain = async (...files: string[]): Promise<number> => {
      const copy = await restore(...files)
      await (await nodeOn(copy))(0, 10)
      return counted(copy)
    }
    expect(await Promise.all([afterAllAgain(early.app, late.headrace), afterAllAgain(late.app, early.headrace)])).toEqual([5, 15])
  })

  test('is consistent with a copy of the data directory if both are taken while the app is stopped', async () => {
    const schema = 'create table if not exists counter (id text primary key not null, n bigint not null)'
    const sendAll = async (url: string, dataDir: string, count: number): Promise<void> => {
      const databases = { server: postgres('counters', { url, schema }), file: sqlite('book', { schema }) }
      const add = command('counter.add', {
        input: z.object({}),
        key: () => 'hot',
        databases,
        async run({ databases: { server, file } }) {
          for (const each of [server, file]) await each.upsertMany('counter', 'id', [{ id: 'hot', n: 1 }], { add: ['n'] })
          return accept()
        },
      })
      const { app } = await startApp({ app: defineApp({ name: 'both', dataDir, commands: [add] }) })
      for (let number = 0; number < count; number++) await app.submit(add, {}, { id: `id-${number}` })
      await app.stop()
    }
    const [url, dataDir, files] = [await createDatabase(), newFolder(), newFolder()]
    await sendAll(url, dataDir, 3)
    const file = await dump(url)
    cpSync(dataDir, files, { recursive: true })
    await sendAll(url, dataDir, 5)
    const copy = await restore(file)
    await sendAll(copy, files, 7)
    expect([await counted(copy), ...rowsIn(files, 'book', 'select n from counter')]).toEqual([7, 7])
  })
})
