import { mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { DatabaseSync } from 'node:sqlite'
import { afterAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { lockConformance } from '../../../../test/support/lock/lock-conformance.ts'
import { sqliteLocks } from './engine.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-lock-'))
const file = join(directory, 'locks.sqlite')
afterAll(() => rmSync(directory, { recursive: true }))

lockConformance({ describe, it }, 'sqlite', {
  open: async (options) => sqliteLocks({ file, timeoutMs: 20_000, ...options }),
  crash: (engine) => engine.close(),
})

describe('locks in a SQLite file', () => {
  it('leave no socket behind when they are closed', () => {
    expect(readdirSync(`${file}-wake`)).toEqual([])
  })

  it('prune the rows that dead clients left for a key that is no longer requested', async () => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearTimeout', 'Date'] })
    onTestFinished(() => void vi.useRealTimers())
    const own = join(directory, 'left.sqlite')
    const engine = sqliteLocks({ file: own, tokenMemoryMs: 1_000 })
    const request = { permits: 1, limit: 1, waitMs: 1, tokenFloor: 0 }
    await engine.acquire({ ...request, key: 'held', id: 'host:1:living/1', ttlMs: 60_000 })
    for (const id of ['host:1:dead/1', 'host:1:dead/2']) await engine.acquire({ ...request, key: 'left', id, ttlMs: 50 })
    await pause(60)
    vi.advanceTimersByTime(600_000)
    const database = new DatabaseSync(own)
    expect(database.prepare('select key from headrace_lock').all()).toEqual([{ key: 'held' }])
    database.close()
    await engine.close()
  })

  it('open no socket for a call that is made after `close()`', async () => {
    const own = join(directory, 'late.sqlite')
    mkdirSync(`${own}-wake`, { mode: 0o700 })
    const engine = sqliteLocks({ file: own })
    await engine.close()
    const request = { key: 'k', id: `${engine.client}/1`, permits: 1, limit: 1, ttlMs: 30_000, waitMs: 30_000, tokenFloor: 0 }
    await expect(engine.acquire(request)).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(readdirSync(`${own}-wake`)).toEqual([])
  })

  it('do not revoke the lease of a waiter that cannot be notified but may still be alive', async () => {
    const own = join(directory, 'untold.sqlite')
    const engine = sqliteLocks({ file: own })
    const request = { key: 'k', permits: 1, limit: 1, ttlMs: 30_000, waitMs: 30_000, tokenFloor: 0 }
    await engine.acquire({ ...request, id: `${engine.client}/1` })
    await engine.acquire({ ...request, id: 'host:1:loop/1' })
    // A symlink loop makes the connection to the waiter's socket fail. As with running out of file descriptors, this error does
    // not prove that the waiter has stopped listening.
    symlinkSync('loop.sock', join(`${own}-wake`, 'loop.sock'))
    await engine.release('k', `${engine.client}/1`)
    await engine.close()
    const other = sqliteLocks({ file: own })
    expect(await other.list(1)).toMatchObject([{ holders: [{ id: 'host:1:loop/1' }] }])
    await other.close()
  })

  it('refuse an invalid file path, and name the path that cannot be opened', () => {
    for (const bad of ['', ':memory:', 'a\0b']) expect(() => sqliteLocks({ file: bad })).toThrow(/path of a SQLite file/)
    expect(() => sqliteLocks({ file: join(directory, 'missing', 'locks.sqlite') })).toThrow(/missing/)
  })

  it('notify waiters even in a folder whose path is too long for a Unix socket', async () => {
    const deep = join(directory, 'x'.repeat(120))
    mkdirSync(deep)
    const [a, b] = [sqliteLocks({ file: join(deep, 'locks.sqlite') }), sqliteLocks({ file: join(deep, 'locks.sqlite') })]
    const woken = new Promise<string>((resolve) => b.listen({ granted: resolve, broken: () => {}, gap: () => {} }))
    const request = { key: 'k', permits: 1, limit: 1, ttlMs: 30_000, waitMs: 30_000, tokenFloor: 0 }
    await a.acquire({ ...request, id: `${a.client}/1` })
    expect((await b.acquire({ ...request, id: `${b.client}/1` })).state).toBe('queued')
    await a.release('k', `${a.client}/1`)
    expect(await woken).toBe(`${b.client}/1`)
    await Promise.all([a.close(), b.close()])
  })
})
