import { mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, it } from 'vitest'
import { lockConformance } from '../conformance.ts'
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

  it('open no socket for a call that comes after close()', async () => {
    const own = join(directory, 'late.sqlite')
    mkdirSync(`${own}-wake`, { mode: 0o700 })
    const engine = sqliteLocks({ file: own })
    await engine.close()
    const request = { key: 'k', id: `${engine.client}/1`, permits: 1, limit: 1, ttlMs: 30_000, waitMs: 30_000, tokenFloor: 0 }
    await expect(engine.acquire(request)).rejects.toMatchObject({ code: 'engine-unavailable' })
    expect(readdirSync(`${own}-wake`)).toEqual([])
  })

  it('take no lease back from a waiter that cannot be told and may be alive', async () => {
    const own = join(directory, 'untold.sqlite')
    const engine = sqliteLocks({ file: own })
    const request = { key: 'k', permits: 1, limit: 1, ttlMs: 30_000, waitMs: 30_000, tokenFloor: 0 }
    await engine.acquire({ ...request, id: `${engine.client}/1` })
    await engine.acquire({ ...request, id: 'host:1:loop/1' })
    // Connecting fails, as it does without a free file descriptor, and not because nobody listens.
    symlinkSync('loop.sock', join(`${own}-wake`, 'loop.sock'))
    await engine.release('k', `${engine.client}/1`)
    await engine.close()
    const other = sqliteLocks({ file: own })
    expect(await other.list(1)).toMatchObject([{ holders: [{ id: 'host:1:loop/1' }] }])
    await other.close()
  })

  it('refuse what is not a file, and say what cannot be opened', () => {
    for (const bad of ['', ':memory:', 'a\0b']) expect(() => sqliteLocks({ file: bad })).toThrow(/path of a SQLite file/)
    expect(() => sqliteLocks({ file: join(directory, 'missing', 'locks.sqlite') })).toThrow(/missing/)
  })

  it('wake each other in a folder whose path is too long for a socket', async () => {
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
