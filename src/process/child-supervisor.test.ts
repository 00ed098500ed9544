import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { afterTest, codeOf, temporaryFolder } from '../../test/support/apps.ts'
import { ChildSupervisor, type ChildOptions } from './child-supervisor.ts'
import { HeartbeatWriter } from './heartbeat-file.ts'

const nothing = (): void => {}
const log = { level: 'error', debug: nothing, info: nothing, warn: nothing, error: nothing }
const childOf = (fork: ChildOptions<null>['fork'], more: Partial<ChildOptions<null>> = {}) =>
  new ChildSupervisor({ name: 'owner', fork, heartbeatFiles: [], log, launchConfig: () => null, onFailure: nothing, ...more })

it('rejects `loaded` and `ready` if the child is stopped before it has started', async () => {
  const child = childOf(() => spawn(process.execPath, ['-e', 'setTimeout(() => {}, 60_000)']))
  await child.stop(10_000)
  expect([await codeOf(child.loaded), await codeOf(child.ready)]).toEqual(['stopping', 'stopping'])
})

it('rejects `ready` with app-failed if the process cannot be spawned', async () => {
  const child = childOf(() => spawn('\0'))
  expect(await codeOf(child.ready)).toBe('app-failed')
  await child.stop(10_000)
})

/**
 * Creates a supervisor on a fake clock. The child processes never send a message, so the test fakes the first process's
 * 'ready' message.
 */
function silentChild(more: Partial<ChildOptions<null>>) {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'setInterval', 'clearInterval', 'performance'] })
  const processes: ChildProcess[] = []
  const child = childOf(() => processes[processes.push(spawn('sleep', ['60'])) - 1] as ChildProcess, more)
  afterTest(() => {
    vi.useRealTimers()
    for (const each of processes) each.kill('SIGKILL')
    return child.stop(0)
  })
  const first = processes[0] as ChildProcess
  first.emit('message', { kind: 'ready', listening: {} })
  return { processes, first }
}

it('kills a restarted process that does not finish loading the app within 30 seconds', async () => {
  const { processes, first } = silentChild({ loadsApp: true })
  first.kill('SIGKILL')
  await once(first, 'exit')
  await vi.advanceTimersByTimeAsync(29_000)
  expect(processes[1]?.killed).toBe(false)
  await vi.advanceTimersByTimeAsync(2_000)
  expect(processes[1]?.killed).toBe(true)
})

it('does not kill the child for a late batch heartbeat while a validation runs within its timeout', () => {
  const heartbeatFiles = ['batch', 'check'].map((name) => join(temporaryFolder(), name))
  const { first } = silentChild({ heartbeatFiles })
  const [batch, check] = heartbeatFiles.map((path) => new HeartbeatWriter(path))
  batch?.begin(500, [], [])
  check?.begin(5_000, [], [])
  vi.advanceTimersByTime(4_000)
  expect(first.killed).toBe(false)
  vi.advanceTimersByTime(2_000)
  expect(first.killed).toBe(true)
})
