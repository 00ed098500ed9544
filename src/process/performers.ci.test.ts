/** Tests how long the shared performer lives. The processes are real, and the owner's timeouts are on a fake clock. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { expect, it, vi } from 'vitest'
import { isRunning } from '../../test/follow-ups/nodes.ts'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import type { Definition } from '../app/definition.ts'
import type { PerformCall, PerformHost } from '../link/perform-contract.ts'
import { idleMsMax, Performers } from './performers.ts'

const source = `import { accept, command, defineApp } from 'headrace'
const input = { '~standard': { version: 1, vendor: 'test', validate: (value) => ({ value }) } }
export default defineApp({ name: 'pids', commands: [command('pid', { input, key: () => 'a', perform: () => process.pid, run: () => accept() })] })`
const call: PerformCall = {
  command: 'pid',
  id: 'a',
  tenant: 'default',
  caller: 'null',
  input: '{}',
  attempt: 1,
  dueAt: 0,
  isSuspect: false,
}

function open() {
  const dataDir = temporaryFolder()
  const file = join(dataDir, 'app.ts')
  writeFileSync(file, source)
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  afterTest(() => vi.useRealTimers())
  const term = new AbortController()
  afterTest(() => term.abort())
  const performers = new Performers({ name: 'pids', commands: new Map() } as unknown as Definition, { file, dataDir })
  const pidOfCall = async (awaitTurn?: PerformHost['awaitTurn']): Promise<number> => {
    const end = await performers.run(call, { signal: term.signal, ask: async () => 'null', awaitTurn })
    if (end.failure !== undefined) throw new Error(end.failure.message)
    return Number(end.result)
  }
  return { performers, pidOfCall }
}

it('stops an idle performer, and starts another one for the next call', { timeout: 60_000 }, async () => {
  const { pidOfCall } = open()
  const pid = await pidOfCall()
  for (const _ of [1, 2]) {
    vi.advanceTimersByTime(idleMsMax - 1)
    expect(await pidOfCall()).toBe(pid)
  }
  vi.advanceTimersByTime(idleMsMax)
  expect(await pidOfCall()).not.toBe(pid)
  while (isRunning(pid)) await setTimeout(10)
})

it('keeps the performer while a call waits for its turn', { timeout: 60_000 }, async () => {
  const { pidOfCall } = open()
  const turn = Promise.withResolvers<void>()
  const waiting = pidOfCall(() => turn.promise)
  const pid = await pidOfCall()
  vi.advanceTimersByTime(idleMsMax)
  turn.resolve()
  expect([await pidOfCall(), await waiting]).toEqual([pid, pid])
})

it('never stops a performer that is kept warm', { timeout: 60_000 }, async () => {
  const { performers, pidOfCall } = open()
  performers.keepWarm()
  const pid = await pidOfCall()
  vi.advanceTimersByTime(idleMsMax)
  expect(await pidOfCall()).toBe(pid)
})
