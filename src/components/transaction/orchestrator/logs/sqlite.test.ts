import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, it } from 'vitest'
import { pause } from '../../../../std/async/backoff.ts'
import { sagaLogConformance } from '../../../../../test/support/transaction/saga-log-conformance.ts'
import { sqliteSagaLog } from './sqlite.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-test-saga-'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

sagaLogConformance({ describe, it }, 'sqlite', { open: async () => sqliteSagaLog({ file: join(folder, 'sagas.sqlite') }) })

describe('a saga log in a SQLite file', () => {
  const run = { id: 'a', name: 'saga/a', gid: 'test_1', input: '{}', owner: 'me' }

  it('waits while another process writes, and fails with sql-busy if the wait takes too long', async () => {
    const file = join(folder, 'busy.sqlite')
    const log = sqliteSagaLog({ file, timeoutMs: 50 })
    const other = new DatabaseSync(file)
    other.exec('begin immediate')
    await expect(log.start(run)).rejects.toMatchObject({ code: 'sql-busy' })
    const waiting = log.start(run)
    other.exec('commit')
    expect((await waiting).created).toBe(true)
    other.close()
    await log.close()
  })

  it('limits the number of waiting calls, and refuses calls after it is closed', async () => {
    const log = sqliteSagaLog({ file: join(folder, 'bounds.sqlite'), callsMax: 1 })
    const first = log.start(run)
    await expect(log.start({ ...run, id: 'b' })).rejects.toMatchObject({ code: 'overloaded' })
    await first
    await log.close()
    await expect(log.start(run)).rejects.toMatchObject({ code: 'stopping' })
    await expect(log.read(['a'])).rejects.toMatchObject({ code: 'stopping' })
  })

  it('counts the time that a call is queued towards its timeout', async () => {
    const file = join(folder, 'line.sqlite')
    const log = sqliteSagaLog({ file, timeoutMs: 50 })
    const other = new DatabaseSync(file)
    other.exec('begin immediate')
    const calls = Array.from({ length: 600 }, () => log.beat('me').catch(() => 'refused'))
    await Promise.all([calls[0], pause(60)])
    // Each transaction of 256 calls takes one turn of the event loop. The timeout of these calls has already expired, so they
    // fail without waiting for the lock.
    for (let turn = 0; turn < 3; turn += 1) await new Promise(setImmediate)
    other.exec('commit')
    expect(await calls.at(-1)).toBe('refused')
    other.close()
    await log.close()
  })

  it('makes every close() call wait for the calls in flight', async () => {
    const log = sqliteSagaLog({ file: join(folder, 'twice.sqlite') })
    let isWritten = false
    const first = Promise.all([log.start(run).then(() => (isWritten = true)), log.close()])
    await log.close()
    expect(isWritten).toBe(true)
    await first
  })

  it('refuses invalid options', () => {
    expect(() => sqliteSagaLog({ file: '' })).toThrow('path')
    expect(() => sqliteSagaLog({ file: join(folder, 'no', 'such', 'folder') })).toThrow()
    expect(() => sqliteSagaLog({ file: join(folder, 'x.sqlite'), timeoutMs: 1 })).toThrow('timeoutMs')
  })
})
