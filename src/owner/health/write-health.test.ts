import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { cleanUp, newFolder, opened, put, Remote, recordFor } from '../../../test/support/server-homes.ts'
import type { AnyCommand } from '../../app/command.ts'
import { ServerMonitor } from '../../home/servers/server-monitor.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Impairment } from './write-health.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const pass = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms)
const never = (): Promise<void> => new Promise(() => {})
const fails = (error: HeadraceError) => (): Promise<void> => Promise.reject(error)
const fullIn = (database: string): HeadraceError => new HeadraceError('disk-full', `'${database}' is full.`, { details: { database } })

/** An app with the servers 'a' and 'b' beside its home; each command is named by the letters of those that it uses. */
function watched(...commands: string[]) {
  const life = new Lifetime()
  onTestFinished(() => life.end())
  const answers: Record<string, (mayWrite: boolean) => Promise<void>> = {}
  const ask = async (name: string, mayWrite = false): Promise<void> => answers[name]?.(mayWrite)
  const servers = ['a', 'b'].map((name) => new ServerMonitor(name, (mayWrite) => ask(name, mayWrite), life))
  const home = { servers, probe: () => ask('home'), checkRoom: () => ask('room') }
  const commandOf = (name: string) => ({ options: { databases: Object.fromEntries([...name].map((name) => [name, { name }])) } })
  const known = new Map(commands.map((name) => [name, commandOf(name) as unknown as AnyCommand]))
  return { answers, impairment: new Impairment(home, life, known) }
}

it('databases beside home make a node unready only when each command needs one that is away', async () => {
  const { answers, impairment } = watched('a', 'b', 'ab')
  answers['a'] = never
  await pass(3_000)
  expect([impairment.reason, impairment.troubles]).toEqual([null, ['away']])
  answers['b'] = never
  await pass(3_000)
  expect(impairment.reason).toBe("The database 'a' does not respond.")
})

it('a full disk beside home stops only the commands that use it, and that of home stops all', () => {
  const { impairment } = watched('a', 'b')
  impairment.writeFailed(fullIn('a'))
  expect([impairment.reason, impairment.troubles]).toEqual([null, ['full']])
  expect([impairment.refusalOf('a')?.code, impairment.refusalOf('b')]).toEqual(['disk-full', null])
  impairment.writeFailed(fullIn('home'))
  expect([impairment.reason, impairment.refusalOf('b')?.code]).toEqual(["'home' is full.", 'disk-full'])
})

it('a trouble that is over does not name the next one', async () => {
  const { answers, impairment } = watched('a')
  const locked = new HeadraceError('sql-busy')
  answers['home'] = fails(locked)
  impairment.writeFailed(locked)
  await pass(3_000)
  expect(impairment.troubles).toEqual(['locked'])
  delete answers['home']
  await pass(1_000)
  answers['a'] = never
  await pass(3_000)
  expect(impairment.troubles).toEqual(['away'])
})

it('a server is asked to write only from a failed write on, until it does', async () => {
  const { answers, impairment } = watched('a')
  const readOnly = new HeadraceError('engine-refused', 'It is read-only.')
  answers['a'] = async (mayWrite) => (mayWrite ? fails(readOnly)() : undefined)
  await pass(4_000)
  expect(impairment.reason).toBeNull()
  impairment.writeFailed(readOnly)
  await pass(4_000)
  expect(impairment.reason).toBe('It is read-only.')
  const asked: boolean[] = []
  answers['a'] = async (mayWrite) => void asked.push(mayWrite)
  await pass(2_000)
  expect([impairment.reason, asked.slice(0, 3)]).toEqual([null, [true, false, false]])
})

it('a server that shows room though its tables cannot grow is believed later each time', async () => {
  const { impairment } = watched('a')
  const unreadyMs: number[] = []
  for (let time = 0; time < 5; time++) {
    impairment.writeFailed(fullIn('a'))
    await impairment.probe()
    const since = performance.now()
    while (impairment.reason !== null) await pass(500)
    unreadyMs.push(performance.now() - since)
  }
  expect(unreadyMs).toEqual([1_000, 4_000, 16_000, 30_000, 30_000])
})

it('batches and readiness share one probe of a server that hangs', async () => {
  let probes = 0
  let hangs = false
  const remote = new Remote('a', (participant) => {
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
  const home = await opened({ dataDir: newFolder(), remotes: [remote] })
  const life = new Lifetime()
  onTestFinished(() => life.end())
  const impairment = new Impairment(home, life, new Map())
  await pass(2_100)
  expect(probes).toBe(4)

  const batch = await put(home, [remote], 1)
  remote.fault = (call) => (call === 'prepare' ? 'refused' : null)
  hangs = true
  await expect(batch.commit(recordFor(1))).rejects.toMatchObject({ retryable: true })
  impairment.writeFailed(new HeadraceError('engine-unavailable'))
  await pass(10_000)
  await expect(home.begin(['a'], [])).rejects.toMatchObject({ details: { away: 'a' } })
  expect([impairment.troubles, probes]).toEqual([['away'], 5])
})
