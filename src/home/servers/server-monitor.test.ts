import { afterEach, beforeEach, expect, it, onTestFinished, vi } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { codeOf } from '../../../test/support/assertions.ts'
import { ServerMonitor } from './server-monitor.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

const pass = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms)
const down = new HeadraceError('engine-unavailable', 'It is down.')

/** Creates a monitor with fake probes. Each probe stays pending until `respond` or the test settles it. */
function monitored(respond: (probe: PromiseWithResolvers<void>) => void = () => {}, hasRecentWrite = () => false) {
  const lifetime = new Lifetime()
  onTestFinished(() => lifetime.end())
  const probes: PromiseWithResolvers<void>[] = []
  const send = (): Promise<void> => {
    const probe = Promise.withResolvers<void>()
    probes.push(probe)
    respond(probe)
    return probe.promise
  }
  const monitor = new ServerMonitor('a', send, lifetime)
  monitor.hasRecentWrite = hasRecentWrite
  return { lifetime, monitor, probes }
}

it('retries a suspect server in a single loop, and stops when closed', async () => {
  const { lifetime, monitor, probes } = monitored((probe) => probe.reject(down))
  monitor.markSuspect()
  await pass(10_000)
  // The delay between two probes is 50 to 100 ms.
  expect(probes.length).toBeGreaterThan(100)
  expect(probes.length).toBeLessThan(150)
  expect(monitor.healthProbe.reason).toBe('It is down.')
  await expect(monitor.check()).rejects.toMatchObject({ message: 'It is down.', details: { away: 'a' } })
  lifetime.end()
  await pass(0)
  expect(vi.getTimerCount()).toBe(0)
})

it('does not retry a probe that fails after close', async () => {
  const { lifetime, monitor, probes } = monitored()
  monitor.markSuspect()
  lifetime.end()
  probes[0]?.reject(down)
  await pass(1_000)
  expect(probes).toHaveLength(1)
})

it('ignores the success of a probe that began before the batch failed', async () => {
  const { monitor, probes } = monitored()
  await pass(500)
  monitor.markSuspect()
  probes[0]?.resolve()
  const checked = codeOf(monitor.check())
  await pass(2_000)
  expect([await checked, probes.length]).toEqual(['engine-unavailable', 2])
})

it('does not refuse a batch with the error of a probe that began before the batch failed', async () => {
  const { monitor, probes } = monitored()
  await pass(500)
  probes[0]?.reject(new HeadraceError('engine-refused', 'Password refused.'))
  await pass(0)
  monitor.markSuspect()
  const refusal = monitor.check().catch((error: unknown) => error)
  await pass(2_000)
  expect(await refusal).toMatchObject({ message: "Database 'a' does not respond. Try again later." })
})

it('sees a recovery while an earlier probe still hangs, and ignores the late failure of that probe', async () => {
  const { monitor, probes } = monitored()
  await pass(3_000)
  expect(monitor.healthProbe.reason).toBe("The database 'a' does not respond.")
  monitor.markSuspect()
  probes[1]?.resolve()
  await monitor.check()
  probes[0]?.reject(down)
  await pass(0)
  expect([monitor.healthProbe.reason, monitor.healthProbe.error]).toEqual([null, undefined])
  await monitor.check()
})

it('reports a server without free connections only when no batches are written', async () => {
  const outOfConnections = new HeadraceError('engine-unavailable', 'Too many connections.', { details: { sqlState: '53300' } })
  let isWriting = true
  const { monitor } = monitored(
    (probe) => probe.reject(outOfConnections),
    () => isWriting,
  )
  await pass(5_000)
  expect(monitor.healthProbe.reason).toBeNull()
  isWriting = false
  await pass(3_000)
  expect(monitor.healthProbe.reason).toBe('Too many connections.')
  isWriting = true
  monitor.markSuspect()
  await expect(monitor.check()).rejects.toMatchObject({ details: { away: 'a' } })
})
