import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { cleanUp, newFolder, openTestHome, beginInsert, RemoteDatabase, recordFor } from '../../../test/support/server-homes.ts'
import type { AnyCommand } from '../../app/command.ts'
import { ServerMonitor } from '../../home/servers/server-monitor.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { WriteHealth } from './write-health.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const pass = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms)
const never = (): Promise<void> => new Promise(() => {})
const fails = (error: HeadraceError) => (): Promise<void> => Promise.reject(error)
const fullIn = (database: string): HeadraceError => new HeadraceError('disk-full', `'${database}' is full.`, { details: { database } })

/**
 * Creates the write health of an app that has the database servers 'a' and 'b' in addition to home. The name of each
 * command consists of the letters of the servers that it uses.
 */
function watched(...commands: string[]) {
  const lifetime = new Lifetime()
  onTestFinished(() => lifetime.end())
  const responses: Record<string, (mayWrite: boolean) => Promise<void>> = {}
  const probe = async (name: string, mayWrite = false): Promise<void> => responses[name]?.(mayWrite)
  const servers = ['a', 'b'].map((name) => new ServerMonitor(name, (mayWrite) => probe(name, mayWrite), lifetime))
  const home = { servers, probe: () => probe('home'), checkCapacity: () => probe('room') }
  const commandOf = (name: string) => ({ options: { databases: Object.fromEntries([...name].map((name) => [name, { name }])) } })
  const known = new Map(commands.map((name) => [name, commandOf(name) as unknown as AnyCommand]))
  return { responses, writeHealth: new WriteHealth(home, lifetime, known) }
}

it('unavailable databases other than home make a node unready only if every command needs one of them', async () => {
  const { responses, writeHealth } = watched('a', 'b', 'ab')
  responses['a'] = never
  await pass(3_000)
  expect([writeHealth.reason, writeHealth.faults]).toEqual([null, ['away']])
  responses['b'] = never
  await pass(3_000)
  expect(writeHealth.reason).toBe("The database 'a' does not respond.")
})

it('a full disk of another database stops only the commands that use it, but a full disk of home stops all', () => {
  const { writeHealth } = watched('a', 'b')
  writeHealth.recordFailure(fullIn('a'))
  expect([writeHealth.reason, writeHealth.faults]).toEqual([null, ['full']])
  expect([writeHealth.refusalOf('a')?.code, writeHealth.refusalOf('b')]).toEqual(['disk-full', null])
  writeHealth.recordFailure(fullIn('home'))
  expect([writeHealth.reason, writeHealth.refusalOf('b')?.code]).toEqual(["'home' is full.", 'disk-full'])
})

it('does not report a new problem with the cause of a problem that has ended', async () => {
  const { responses, writeHealth } = watched('a')
  const locked = new HeadraceError('sql-busy')
  responses['home'] = fails(locked)
  writeHealth.recordFailure(locked)
  await pass(3_000)
  expect(writeHealth.faults).toEqual(['locked'])
  delete responses['home']
  await pass(1_000)
  responses['a'] = never
  await pass(3_000)
  expect(writeHealth.faults).toEqual(['away'])
})

it('probes a server with a write only after a failed write, and until such a probe succeeds', async () => {
  const { responses, writeHealth } = watched('a')
  const readOnly = new HeadraceError('engine-refused', 'It is read-only.')
  responses['a'] = async (mayWrite) => (mayWrite ? fails(readOnly)() : undefined)
  await pass(4_000)
  expect(writeHealth.reason).toBeNull()
  writeHealth.recordFailure(readOnly)
  await pass(4_000)
  expect(writeHealth.reason).toBe('It is read-only.')
  const probes: boolean[] = []
  responses['a'] = async (mayWrite) => void probes.push(mayWrite)
  await pass(2_000)
  expect([writeHealth.reason, probes.slice(0, 3)]).toEqual([null, [true, false, false]])
})

it('waits longer each time before it trusts a server that reports free space although writes fail', async () => {
  const { writeHealth } = watched('a')
  const unreadyMs: number[] = []
  for (let time = 0; time < 5; time++) {
    writeHealth.recordFailure(fullIn('a'))
    await writeHealth.probe()
    const since = performance.now()
    while (writeHealth.reason !== null) await pass(500)
    unreadyMs.push(performance.now() - since)
  }
  expect(unreadyMs).toEqual([1_000, 4_000, 16_000, 30_000, 30_000])
})

it('batches and readiness share one probe of a server that hangs', async () => {
  let probes = 0
  let hangs = false
  const remote = new RemoteDatabase('a', (participant) => {
    const begin = participant.begin.bind(participant)
    return Object.assign(participant, {
      async begin(start: Parameters<typeof begin>[0]) {
        if (start.gid.startsWith('ask_')) probes += 1
        if (hangs) await never()
        return begin(start)
      },
    })
  })
  vi.useRealTimers()
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'performance'] })
  onTestFinished(cleanUp)
  const home = await openTestHome({ dataDir: newFolder(), remotes: [remote] })
  const lifetime = new Lifetime()
  onTestFinished(() => lifetime.end())
  const writeHealth = new WriteHealth(home, lifetime, new Map())
  await pass(2_100)
  expect(probes).toBe(4)

  const batch = await beginInsert(home, [remote], 1)
  remote.fault = (call) => (call === 'prepare' ? 'refused' : null)
  hangs = true
  await expect(batch.commit(recordFor(1))).rejects.toMatchObject({ retryable: true })
  writeHealth.recordFailure(new HeadraceError('engine-unavailable'))
  await pass(10_000)
  await expect(home.begin(['a'], [])).rejects.toMatchObject({ details: { away: 'a' } })
  expect([writeHealth.faults, probes]).toEqual([['away'], 5])
})
