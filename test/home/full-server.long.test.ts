/**
 * Tests a home in PostgreSQL whose server runs out of disk space. Every acknowledged write must be stored, and writes
 * must resume once space is available.
 */
import { tmpdir } from 'node:os'
import { describe, expect, test, vi } from 'vitest'
import { entryOf, outcomeOf, recordOf } from '../support/home/harness.ts'
import { newStore } from '../support/home/postgres/homes.ts'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import { serverMissing, startPostgres } from '../support/dev-servers/servers.ts'
import { skipSuffix, fill, smallDisk, whyNoSmallDisk } from '../crash/disk.ts'

const diskBytes = 400 * 1024 ** 2
const why = whyNoSmallDisk() ?? serverMissing('postgres')

describe.skipIf(why !== null)(`a server with a small disk${skipSuffix(why)}`, () => {
  test('loses no commit and applies no batch partially when the disk is full', async ({ onTestFinished }) => {
    vi.stubEnv('TMPDIR', smallDisk(diskBytes, onTestFinished))
    expect(tmpdir()).toBe(process.env['TMPDIR'])
    const server = await startPostgres({ args: ['-c', 'max_wal_size=64MB', '-c', 'min_wal_size=32MB'] })
    vi.unstubAllEnvs()
    onTestFinished(() => server.stop())
    const at = await newStore(server.url)
    const home = await at.openWith({ databaseWaitMs: 10_000 })
    let number = 0
    const done: string[] = []
    const codes = new Set<string>()
    const put = async (): Promise<boolean> => {
      number += 1
      const id = `id-${number}`
      try {
        const batch = await home.begin(['left'], [id])
        try {
          await batch.database('left').insertMany('item', [{ id, n: number, note: 'x'.repeat(100_000) }])
          await batch.commit(recordOf({ position: number, outcomes: [outcomeOf(entryOf(number))] }))
        } finally {
          await batch.abort()
        }
        done.push(id)
        return true
      } catch (error) {
        if (!HeadraceError.is(error)) throw error
        codes.add(error.code)
        return false
      }
    }
    for (let count = 0; count < 5; count++) expect(await put()).toBe(true)
    const free = fill(server.directory, 0)
    for (let refused = 0; refused < 5;) if (!(await put())) refused += 1
    free()
    // Restart the server, because it may have shut down when it had no space for its write-ahead log.
    await server.kill('SIGKILL')
    await server.restart()
    await expect.poll(put, { timeout: 20_000 }).toBe(true)
    expect([...codes].filter((code) => !['disk-full', 'engine-unavailable', 'engine-failed'].includes(code))).toEqual([])
    const idsOf = async (table: string, order: string) => (await at.sql(`select id from ${table} order by ${order}`)).map(({ id }) => id)
    expect(await idsOf('item', 'n')).toEqual(done)
    expect(await idsOf('headrace.headrace_outcome_3', 'position')).toEqual(done)
    await home.close()
    await at.remove()
  })
})
