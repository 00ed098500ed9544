/**
 * Tests the start of an app that has databases on servers. The start resolves the transactions that a crash left in
 * doubt, and refuses databases that it cannot use.
 */
import { cpSync } from 'node:fs'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import {
  cleanUp,
  commit,
  crash,
  hasOutcome,
  healers,
  idsInFile,
  newFolder,
  openTestHome,
  RemoteDatabase,
  withCommit,
} from '../../../test/support/server-homes.ts'
import { useSteppedClock } from '../../../test/support/stepped-clock.ts'
import { listen } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Committed, DecidingHome } from '../contract.ts'
import type { Decision } from '../../databases/participant-contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { deploymentOf } from './recovery.ts'

beforeEach(() => useSteppedClock(20))
afterEach(cleanUp)

describe('a start after a crash', () => {
  test('rolls back prepared branches that have no decision, after recording the decision to abort', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')]]
    const [reached, never] = [Promise.withResolvers<void>(), Promise.withResolvers<Committed>()]
    const change = withCommit(() => {
      reached.resolve()
      return never.promise
    })
    const crashing = await openTestHome({ dataDir, remotes, change })
    void codeOf(commit(crashing, remotes, 1))
    healers.push(() => never.reject(new HeadraceError('disk-full')))
    await reached.promise
    for (const { store } of remotes) expect(store.prepared.size).toBe(1)
    const copy = crash(dataDir, remotes)
    let next: DecidingHome | null = null
    const seen: Promise<Decision | null>[] = []
    for (const remote of remotes) {
      remote.fault = (call, gid) => {
        if (call === 'rollbackPrepared' && next !== null) seen.push(next.decisions.decision(gid))
        return null
      }
    }
    const home = await openTestHome({
      dataDir: copy,
      remotes,
      change: (inner) => {
        next = inner
        return inner
      },
    })
    for (const { store } of remotes) expect(store.prepared.size).toBe(0)
    const verdicts = (await Promise.all(seen)).map((decision) => decision?.verdict)
    expect(verdicts.length).toBeGreaterThanOrEqual(2)
    expect(new Set(verdicts)).toEqual(new Set(['abort']))
    expect(await hasOutcome(home, 1)).toBe(false)
    await commit(home, remotes, 1)
    expect([idsInFile(copy), ...remotes.map((remote) => remote.ids())]).toEqual([['id-1'], ['id-1'], ['id-1']])
  })

  test('commits branches that were decided, and then deletes their markers', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')]]
    const crashing = await openTestHome({ dataDir, remotes })
    let copy: string | null = null
    // Simulate a crash after only the first of the two databases has committed.
    const [first, second] = remotes as [RemoteDatabase, RemoteDatabase]
    second.fault = (call) => (call === 'commitPrepared' ? 'lost-before' : null)
    await commit(crashing, remotes, 1)
    expect(first.ids()).toEqual(['id-1'])
    expect(second.ids()).toEqual([])
    copy = crash(dataDir, remotes)
    second.fault = () => null
    const home = await openTestHome({ dataDir: copy, remotes })
    expect([idsInFile(copy), ...remotes.map((remote) => remote.ids())]).toEqual([['id-1'], ['id-1'], ['id-1']])
    expect(await hasOutcome(home, 1)).toBe(true)
    await home.close()
    for (const { store } of remotes) expect([...store.markers]).toEqual([])
  })

  test('fences the previous process', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a')]]
    const older = await openTestHome({ dataDir, remotes })
    await commit(older, remotes, 1)
    const copy = newFolder()
    cpSync(dataDir, copy, { recursive: true, filter: (path) => !path.endsWith('.lock') && !path.endsWith('-shm') })
    const newer = await openTestHome({ dataDir: copy, remotes })
    expect(await codeOf(commit(older, remotes, 2))).toBe('epoch-outdated')
    expect(remotes[0]?.ids()).toEqual(['id-1'])
    await commit(newer, remotes, 3)
    expect(remotes[0]?.ids()).toEqual(['id-1', 'id-3'])
  })

  test('never writes alongside an older copy of its home: one of the two is fenced', async () => {
    const [dataDir, copy, remotes] = [newFolder(), newFolder(), [new RemoteDatabase('a')]]
    await (await openTestHome({ dataDir, remotes })).close()
    cpSync(dataDir, copy, { recursive: true })
    const home = await openTestHome({ dataDir, remotes })
    const codes = [
      await codeOf(openTestHome({ dataDir: copy, remotes }).then((other) => commit(other, remotes, 1))),
      await codeOf(commit(home, remotes, 2)),
    ]
    expect(codes.filter((code) => code === 'epoch-outdated')).toHaveLength(1)
    expect(remotes[0]?.ids()).toHaveLength(1)
  })

  test('waits for an unavailable database, and continues when it is available again', async () => {
    const [dataDir, remote] = [newFolder(), new RemoteDatabase('a')]
    let attempts = 0
    remote.fault = (call) => {
      if (call === 'decideAbort') attempts += 1
      return attempts < 4 ? 'lost-before' : null
    }
    await commit(await openTestHome({ dataDir, remotes: [remote], databaseWaitMs: 10_000 }), [remote], 1)
    expect(attempts).toBe(4)
  })

  test('fails after databaseWaitMs with the name of the database, and releases the data directory', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')]]
    remotes[1]?.store.crash()
    await expect(openTestHome({ dataDir, remotes, databaseWaitMs: 200 })).rejects.toMatchObject({
      code: 'engine-unavailable',
      message: expect.stringContaining("'b'"),
    })
    remotes[1]?.store.restart()
    await commit(await openTestHome({ dataDir, remotes }), remotes, 1)
  })

  test('is aborted by a stop, even if a database does not respond, and releases the data directory', async () => {
    const dataDir = newFolder()
    const [noResponse, called, stopping] = [Promise.withResolvers<never>(), Promise.withResolvers<void>(), new AbortController()]
    healers.push(() => noResponse.reject(new HeadraceError('engine-unavailable')))
    const hang = (): Promise<never> => {
      called.resolve()
      return noResponse.promise
    }
    const silent = new RemoteDatabase('a', (participant) => Object.assign(participant, { decideAbort: hang, close: hang }))
    const start = codeOf(openTestHome({ dataDir, remotes: [silent], databaseWaitMs: 60_000, stopping: stopping.signal }))
    await called.promise
    stopping.abort()
    expect(await start).toBe('engine-unavailable')
    const remotes = [new RemoteDatabase('a', (participant) => Object.assign(participant, { close: hang }))]
    const home = await openTestHome({ dataDir, remotes })
    await commit(home, remotes, 1)
    await home.close()
    await commit(await openTestHome({ dataDir, remotes }), remotes, 2)
  })

  test('stops retrying one database once another database has refused the start', async () => {
    let attempts = 0
    const unavailable = new RemoteDatabase('a', (participant) =>
      Object.assign(participant, {
        decideAbort: async () => {
          attempts += 1
          throw new HeadraceError('engine-unavailable')
        },
      }),
    )
    const other = new RemoteDatabase('b')
    await (await openTestHome({ dataDir: newFolder(), remotes: [other] })).close()
    expect(await codeOf(openTestHome({ dataDir: newFolder(), remotes: [unavailable, other], databaseWaitMs: 60_000 }))).toBe(
      'database-claimed',
    )
    const before = attempts
    // Wait longer than the longest delay between two retries.
    await pause(1_500)
    expect(attempts).toBe(before)
  })
})

describe('a database', () => {
  test('belongs to one data directory, and refuses another with an error that names both', async () => {
    const remote = new RemoteDatabase('a')
    const [first, second] = [newFolder(), newFolder()]
    let owner = ''
    const change = (inner: DecidingHome): DecidingHome => {
      owner = deploymentOf(inner.identity)
      return inner
    }
    await (await openTestHome({ dataDir: first, remotes: [remote], change })).close()
    await expect(openTestHome({ dataDir: second, remotes: [remote] })).rejects.toMatchObject({
      code: 'database-claimed',
      message: expect.stringMatching(new RegExp(`'a'.*${owner}.*${second}`)),
    })
    await commit(await openTestHome({ dataDir: first, remotes: [remote] }), [remote], 1)
  })

  test('can be claimed separately by two different apps', async () => {
    const remote = new RemoteDatabase('a')
    await (await openTestHome({ dataDir: newFolder(), remotes: [remote], app: 'one' })).close()
    await commit(await openTestHome({ dataDir: newFolder(), remotes: [remote], app: 'other' }), [remote], 1)
  })

  test('that may lose commits is accepted, and a warning is logged', async () => {
    const finding = { name: 'durability', level: 'warning', message: 'It may lose commits.', remedy: 'Set it to 1.' } as const
    const messages: string[] = []
    const stop = listen('headrace:notice', ({ message }) => messages.push(message))
    await openTestHome({
      dataDir: newFolder(),
      remotes: [new RemoteDatabase('a', (one) => Object.assign(one, { check: async () => [finding] }))],
    })
    stop()
    expect(messages).toEqual(["Database 'a': It may lose commits. Set it to 1."])
  })

  test('is not considered unfit because a connection was lost during the check', async () => {
    const findings = [[{ name: 'check', level: 'error', message: 'It cannot be reached.' }]]
    const remote = new RemoteDatabase('a', (participant) => Object.assign(participant, { check: async () => findings.shift() ?? [] }))
    await commit(await openTestHome({ dataDir: newFolder(), remotes: [remote] }), [remote], 1)
  })

  test('is refused with a remedy if it is unfit, but checked again if it became unavailable during the check', async () => {
    const finding = {
      name: 'tables',
      level: 'error',
      message: 'The table headrace_branch is missing.',
      remedy: 'Run headrace migrate.',
    } as const
    const misconfigured = new RemoteDatabase('a', (participant) => Object.assign(participant, { check: async () => [finding] }))
    await expect(openTestHome({ dataDir: newFolder(), remotes: [misconfigured] })).rejects.toMatchObject({
      code: 'database-unfit',
      message: "Database 'a': The table headrace_branch is missing. Run headrace migrate.",
    })
    let checks = 0
    const flickering: RemoteDatabase = new RemoteDatabase('a', (participant) =>
      Object.assign(participant, {
        check: async () => {
          checks += 1
          if (checks > 1) return []
          flickering.store.crash()
          setTimeout(() => flickering.store.restart(), 50)
          return [{ name: 'connection', level: 'error', message: 'It does not answer.' }]
        },
      }),
    )
    await commit(await openTestHome({ dataDir: newFolder(), remotes: [flickering], databaseWaitMs: 10_000 }), [flickering], 1)
    expect(checks).toBe(2)
  })
})
