/**
 * Tests the critical steps of a commit that spans home and databases on servers. Home is a real SQLite file. The
 * servers are in-memory databases that fail on demand.
 */
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import {
  cleanUp,
  commit,
  crash,
  hasOutcome,
  healers,
  idsInFile,
  newFolder,
  openTestHome,
  beginInsert,
  RemoteDatabase,
  recordFor,
  withCommit,
} from '../../../test/support/server-homes.ts'
import { freezeFor, useSteppedClock } from '../../../test/support/stepped-clock.ts'
import type { Branch, Participant } from '../../databases/participant-contract.ts'
import type { MemoryFault } from '../../entries/memory.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { DecidingHome, Home } from '../contract.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'

/** Returns the ids that are visible in the SQLite file and on each server. */
const idsIn = (dataDir: string, remotes: readonly RemoteDatabase[]): unknown[][] => [
  idsInFile(dataDir),
  ...remotes.map((remote) => remote.ids()),
]

beforeEach(() => useSteppedClock(20))
afterEach(cleanUp)

describe('a commit across home and servers', () => {
  test('takes effect in every database, and leaves no markers or decisions behind', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')]]
    const home = await openTestHome({ dataDir, remotes })
    for (const number of [1, 2, 3]) expect((await commit(home, remotes, number)).visible).toBeNull()
    const all = ['id-1', 'id-2', 'id-3']
    expect(idsIn(dataDir, remotes)).toEqual([all, all, all])
    expect(remotes[0]?.store.markers.size).toBe(3)
    await home.close()
    for (const { store } of remotes) {
      expect([...store.markers]).toEqual([])
      expect([...store.prepared]).toEqual([])
      expect([...store.decisions.keys()]).toEqual([claimGidOf('unit')])
    }
  })

  test('takes effect in no database when one prepare fails', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')] as const]
    const home = await openTestHome({ dataDir, remotes })
    for (const fault of ['refused', 'lost-before', 'lost-after'] as const) {
      const batch = await beginInsert(home, remotes, 1)
      remotes[1].fault = (call) => (call === 'prepare' ? fault : null)
      expect(['engine-unavailable', 'sql-busy']).toContain(await codeOf(batch.commit(recordFor(1))))
      remotes[1].fault = () => null
      expect(idsIn(dataDir, remotes), fault).toEqual([[], [], []])
      expect(await hasOutcome(home, 1)).toBe(false)
      for (const { store } of remotes) expect([...store.prepared]).toEqual([])
    }
    await commit(home, remotes, 1)
    expect(idsIn(dataDir, remotes)).toEqual([['id-1'], ['id-1'], ['id-1']])
  })

  test('retries phase 2 until every database confirms', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')] as const]
    const home = await openTestHome({ dataDir, remotes })
    const faults: MemoryFault[] = ['lost-before', 'refused', 'lost-after']
    remotes[0].fault = (call) => (call === 'commitPrepared' ? (faults.shift() ?? null) : null)
    await (await commit(home, remotes, 1)).visible
    expect(faults).toEqual([])
    expect(idsIn(dataDir, remotes)).toEqual([['id-1'], ['id-1'], ['id-1']])
  })

  test('is rolled back everywhere when the commit of home fails', async () => {
    const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a')]]
    const change = withCommit(async (inner) => {
      await inner.abort()
      throw new HeadraceError('disk-full')
    })
    const home = await openTestHome({ dataDir, remotes, change })
    expect(await codeOf(commit(home, remotes, 1))).toBe('disk-full')
    expect(remotes[0]?.store.prepared.size).toBe(0)
    expect(idsIn(dataDir, remotes)).toEqual([[], []])
  })
})

test('a savepoint that one database cannot release stays open in all databases, and can still be rolled back', async () => {
  const [dataDir, remote] = [newFolder(), new RemoteDatabase('a')]
  const home = await openTestHome({ dataDir, remotes: [remote] })
  const batch = await home.begin(['file', 'a'], [])
  await batch.savepoint()
  const insert = (name: string) => batch.database(name).insertMany('item', [{ id: 'id-1', n: 1 }])
  await insert('file')
  await insert('a')
  expect(await codeOf(insert('a'))).toBe('sql-failed')
  expect(await codeOf(batch.releaseSavepoint())).toBe('sql-failed')
  await batch.rollbackToSavepoint()
  expect(batch.failure).toBeNull()
  await batch.commit(recordFor(1))
  expect(idsIn(dataDir, [remote])).toEqual([[], []])
})

describe('while a committed batch is not yet visible in one database', () => {
  async function unshown(): Promise<{
    readonly home: Home
    readonly remotes: readonly [RemoteDatabase, RemoteDatabase, RemoteDatabase]
    readonly visible: Promise<void> | null
  }> {
    const remotes = [new RemoteDatabase('a'), new RemoteDatabase('b'), new RemoteDatabase('c')] as const
    const home = await openTestHome({ dataDir: newFolder(), remotes })
    remotes[0].fault = (call) => (call === 'commitPrepared' ? 'lost-before' : null)
    const { visible } = await commit(home, remotes.slice(0, 2), 1)
    expect(remotes[0].ids()).toEqual([])
    return { home, remotes, visible }
  }

  test('the commit returns a promise that resolves when the batch becomes visible', async () => {
    const { home, remotes, visible } = await unshown()
    expect(await hasOutcome(home, 1)).toBe(true)
    expect(visible).not.toBeNull()
    remotes[0].fault = () => null
    await visible
    expect(remotes[0].ids()).toEqual(['id-1'])
    // Simulate the later deletion of the markers that prove the commit.
    remotes[0].store.markers.clear()
    await commit(home, remotes, 2)
  })

  test.each(['a file', 'a server'] as const)('the promise stays pending while %s lacks the batch', async (last) => {
    const [remote, file, onVisible] = [new RemoteDatabase('a'), Promise.withResolvers<void>(), vi.fn()]
    const change = withCommit(async (inner, ...args) => ({ ...(await inner.commit(...args)), visible: file.promise }))
    const home = await openTestHome({ dataDir: newFolder(), remotes: [remote], change })
    remote.fault = (call) => (call === 'commitPrepared' ? 'lost-before' : null)
    const { visible } = await commit(home, [remote], 1)
    void visible?.then(onVisible)
    const heal = { 'a file': file.resolve, 'a server': () => (remote.fault = () => null) }
    heal[last === 'a file' ? 'a server' : 'a file']()
    if (last === 'a file') await expect.poll(() => remote.ids()).toEqual(['id-1'])
    await new Promise((resolve) => setTimeout(resolve, 50))
    expect(onVisible).not.toHaveBeenCalled()
    heal[last]()
    await visible
  })

  test('the promise never settles if home closes, because the next start completes the commit', async () => {
    const { home, visible } = await unshown()
    const onVisible = vi.fn()
    void visible?.then(onVisible, onVisible)
    await home.close()
    await new Promise(setImmediate)
    expect(onVisible).not.toHaveBeenCalled()
  })

  test('the database counts as unavailable after a while, so that commands on other databases proceed', async () => {
    const { home, remotes } = await unshown()
    freezeFor(2_000)
    await expect(beginInsert(home, [remotes[0]], 2)).rejects.toMatchObject({ details: { away: 'a' } })
    remotes[0].fault = () => null
  })

  test('no batch begins on that database, because its handlers would read stale data', async () => {
    const { home, remotes } = await unshown()
    expect(await codeOf(beginInsert(home, [remotes[0]], 2))).toBe('engine-unavailable')
    await commit(home, remotes.slice(1), 3)
    remotes[0].fault = () => null
    await expect.poll(() => codeOf(commit(home, [remotes[0]], 4))).toBe('nothing')
    expect(remotes.map((remote) => remote.ids())).toEqual([['id-1', 'id-4'], ['id-1', 'id-3'], ['id-3']])
  })
})

test("leaves all branches prepared if the result of home's commit is unknown, and the next start commits them", async () => {
  const [dataDir, remotes] = [newFolder(), [new RemoteDatabase('a'), new RemoteDatabase('b')]]
  let failed = false
  healers.push(() => {
    failed = false
  })
  const failure = new HeadraceError('storage-failed', 'The test pulls the disk out.')
  const refuse = <T>(call: () => Promise<T>): Promise<T> => (failed ? Promise.reject(failure) : call())
  const change = (inner: DecidingHome): DecidingHome => {
    const { decisions } = inner
    return Object.assign(
      withCommit(async (batch, record, decision) => {
        await batch.commit(record, decision)
        failed = true
        throw failure
      })(inner),
      {
        decisions: {
          name: decisions.name,
          decision: (gid) => refuse(() => decisions.decision(gid)),
          decideAbort: (gid, names) => refuse(() => decisions.decideAbort(gid, names)),
          decisions: (prefix, limit) => refuse(() => decisions.decisions(prefix, limit)),
          forget: (gids) => refuse(() => decisions.forget(gids)),
        } satisfies DecidingHome['decisions'],
      },
    )
  }
  const home = await openTestHome({ dataDir, remotes, change })
  expect(await codeOf(commit(home, remotes, 1))).toBe('storage-failed')
  for (const { store } of remotes) expect(store.prepared.size).toBe(1)
  const copy = crash(dataDir, remotes)
  const next = await openTestHome({ dataDir: copy, remotes })
  expect(await hasOutcome(next, 1)).toBe(true)
  expect(idsIn(copy, remotes)).toEqual([['id-1'], ['id-1'], ['id-1']])
})

describe('a server that has no free connection for readers', () => {
  const full = new HeadraceError('engine-unavailable', 'Too many connections.', { details: { sqlState: '53300' } })
  const outOfConnections = (participant: Participant): Participant =>
    Object.defineProperty(participant, 'reader', { value: { sql: () => Promise.reject(full) } })

  test('does not count as unavailable while batches still have their connections', async () => {
    const remote = new RemoteDatabase('a', outOfConnections)
    const home = await openTestHome({ dataDir: newFolder(), remotes: [remote] })
    const batch = await beginInsert(home, [remote], 1)
    remote.fault = (call) => (call === 'prepare' ? 'refused' : null)
    await expect(batch.commit(recordFor(1))).rejects.toMatchObject({ retryable: true })
    remote.fault = () => null
    await commit(home, [remote], 1)
  })

  test('counts as responsive, so a slow statement fails with a timeout', async () => {
    const remote = new RemoteDatabase('a', (participant) => outOfConnections(slowIn('database', participant)))
    const batch = await (await openTestHome({ dataDir: newFolder(), remotes: [remote] })).begin(['a'], [])
    expect(await codeOf(batch.database('a').insertMany('item', [{ id: 'id-1', n: 1 }]))).toBe('engine-timeout')
    await batch.abort()
  })
})

test("a database outage during a rollback to a savepoint becomes the batch's failure, replacing the command's error", async () => {
  const remote = new RemoteDatabase('a', (participant) => slowIn('rollbackToSavepoint', participant))
  const batch = await beginInsert(await openTestHome({ dataDir: newFolder(), remotes: [remote] }), [remote], 1)
  await batch.savepoint()
  expect(await codeOf(batch.database('a').insertMany('item', [{ id: 'id-1', n: 1 }]))).toBe('sql-failed')
  await codeOf(batch.rollbackToSavepoint())
  expect(batch.failure).toMatchObject({ code: 'engine-unavailable' })
  await batch.abort()
})

test('no batch begins while home is closing, so that the shutdown cannot turn a command into a dead letter', async () => {
  const remotes = [new RemoteDatabase('a')]
  const home = await openTestHome({ dataDir: newFolder(), remotes })
  await commit(home, remotes, 1)
  const closing = home.close()
  expect(await codeOf(home.begin([], []))).toBe('stopping')
  await closing
})

test('a database that reports a newer owner has responded, and does not count as unavailable', async () => {
  let refusal: HeadraceError | null = null
  const remote = new RemoteDatabase('a', (participant) => {
    const begin = participant.begin.bind(participant)
    return Object.assign(participant, {
      begin: (start: Parameters<Participant['begin']>[0]) => (refusal === null ? begin(start) : Promise.reject(refusal)),
    })
  })
  const home = await openTestHome({ dataDir: newFolder(), remotes: [remote] })
  const write = async (): Promise<string> => {
    const batch = await home.begin(['a'], [])
    const code = await codeOf(batch.database('a').insertMany('item', [{ id: 'id-1', n: 1 }]))
    await batch.abort()
    return code
  }
  refusal = new HeadraceError('engine-unavailable')
  expect(await write()).toBe('engine-unavailable')
  refusal = new HeadraceError('epoch-outdated')
  await expect.poll(write).toBe('epoch-outdated')
})

describe('a slow statement', () => {
  test('fails with a timeout if the database is responsive, and as an outage if it is not', async () => {
    const remote = new RemoteDatabase('a', (participant) => slowIn('database', participant))
    const home = await openTestHome({ dataDir: newFolder(), remotes: [remote] })
    for (const [isResponsive, code] of [
      [true, 'engine-timeout'],
      [false, 'engine-unavailable'],
    ] as const) {
      remote.isResponsive = isResponsive
      const batch = await home.begin(['a'], [])
      expect(await codeOf(batch.database('a').insertMany('item', [{ id: 'id-1', n: 1 }]))).toBe(code)
      expect(batch.failure).toMatchObject({ code })
      await batch.abort()
    }
  })

  test('still fails the commit with a timeout when its error was caught', async () => {
    const remote = new RemoteDatabase('a', (participant) => slowIn('database', participant))
    const batch = await (await openTestHome({ dataDir: newFolder(), remotes: [remote] })).begin(['a'], [])
    await codeOf(batch.database('a').insertMany('item', [{ id: 'id-1', n: 1 }]))
    expect(await codeOf(batch.commit(recordFor(1)))).toBe('engine-timeout')
  })

  test('counts as an outage when it belongs to a savepoint or to the commit', async () => {
    for (const part of ['savepoint', 'rollbackToSavepoint', 'releaseSavepoint', 'prepare'] as const) {
      const remote = new RemoteDatabase('a', (participant) => slowIn(part, participant))
      const home = await openTestHome({ dataDir: newFolder(), remotes: [remote] })
      const batch = await beginInsert(home, [remote], 1)
      const running = async (): Promise<unknown> => {
        if (part === 'prepare') return batch.commit(recordFor(1))
        await batch.savepoint()
        return part === 'releaseSavepoint' ? batch.releaseSavepoint() : batch.rollbackToSavepoint()
      }
      expect(await codeOf(running()), part).toBe('engine-unavailable')
      await batch.abort()
      expect(remote.ids()).toEqual([])
    }
  })
})

/**
 * Changes the participant so that the given method of its branches fails with a timeout. If `part` is 'database',
 * `insertMany` fails instead.
 */
function slowIn(part: keyof Branch, participant: Participant): Participant {
  const slow = async (): Promise<never> => {
    throw new HeadraceError('engine-timeout', 'The test lets time run out.')
  }
  const begin = participant.begin.bind(participant)
  return Object.assign(participant, {
    begin: async (start: Parameters<Participant['begin']>[0]): Promise<Branch> => {
      const branch = await begin(start)
      return Object.defineProperty(branch, part, { value: part === 'database' ? { ...branch.database, insertMany: slow } : slow })
    },
  })
}
