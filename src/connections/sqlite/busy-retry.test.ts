import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Worker } from 'node:worker_threads'
import { afterAll, describe, expect, it } from 'vitest'
import { makeDatabaseFile } from '../../std/os/private-files.ts'
import { openDatabase } from './file.ts'
import { retryWhileBusy } from './busy-retry.ts'

const folder = mkdtempSync(join(tmpdir(), 'headrace-test-busy-'))
afterAll(() => rmSync(folder, { recursive: true }))

const soon = (ms: number): number => performance.now() + ms

describe('a SQLite file that another process is writing to', () => {
  const path = join(folder, 'busy.sqlite')
  const mine = openDatabase('busy', path, { synchronous: 'normal', busyTimeoutMs: 1 })
  const other = openDatabase('busy', path, { synchronous: 'normal' })
  const begin = (): void => mine.exec('begin immediate')

  it('is retried until it is unlocked, without blocking the event loop', async () => {
    other.exec('begin immediate')
    const begun = retryWhileBusy('busy', soon(10_000), begin)
    await new Promise(setImmediate)
    other.exec('commit')
    await begun
    mine.exec('commit')
  })

  it('can be opened after a wait if it is new and not yet in WAL mode', async () => {
    const file = join(folder, 'new.sqlite')
    makeDatabaseFile(file)
    const writer = new Worker(
      `const { parentPort, workerData } = require('node:worker_threads')
      const database = new (require('node:sqlite').DatabaseSync)(workerData)
      database.exec('begin immediate')
      parentPort.once('message', () => setTimeout(() => database.close(), 50)).postMessage('writing')`,
      { eval: true, workerData: file },
    )
    await once(writer, 'message')
    writer.postMessage('opening')
    const opened = openDatabase('new', file, { synchronous: 'normal', define: () => {} })
    expect(opened.prepare('pragma journal_mode').get()).toEqual({ journal_mode: 'wal' })
    opened.close()
  })

  it('is retried only until the deadline or an abort, and never after an error other than busy', async () => {
    other.exec('begin immediate')
    await expect(retryWhileBusy('busy', soon(20), begin)).rejects.toMatchObject({ code: 'sql-busy', retryable: true })
    const controller = new AbortController()
    const reason = new Error('given up')
    const waiting = retryWhileBusy(
      'busy',
      soon(60_000),
      () => {
        if (controller.signal.aborted) throw reason
        begin()
      },
      controller.signal,
    )
    controller.abort()
    await expect(waiting).rejects.toMatchObject({ cause: reason })
    other.exec('commit')
    let attempts = 0
    const wrong = (): void => {
      attempts++
      mine.exec('select')
    }
    await expect(retryWhileBusy('busy', soon(60_000), wrong)).rejects.toMatchObject({ code: 'sql-failed' })
    expect(attempts).toBe(1)
    mine.close()
    other.close()
  })
})
