import { performance } from 'node:perf_hooks'
import { expect, onTestFinished, test, vi } from 'vitest'
import { Lifetime } from '../std/async/lifetime.ts'
import { Pacer } from './pacer.ts'

/** Runs tasks on a simulated clock, and returns their share of the time in the second half of the run. Other work fills `otherLoad` of the remaining time. */
async function shareOfTasks(otherLoad: number, ms: number, options = {}): Promise<number> {
  let [now, active, taskMs, adjustedAt] = [0, 0, 0, 0]
  const [lifetime, ended] = [new Lifetime(), Promise.withResolvers<number>()]
  onTestFinished(() => void vi.restoreAllMocks())
  vi.spyOn(performance, 'now').mockImplementation(() => now)
  vi.spyOn(performance, 'eventLoopUtilization').mockImplementation(() => ({ active, idle: 0, utilization: 0 }))
  vi.spyOn(process, 'cpuUsage').mockImplementation((since) => ({ user: active * 1_000 - (since?.user ?? 0), system: 0 }))
  vi.spyOn(lifetime, 'after').mockImplementation((ms, _, action) => {
    now += ms
    active += ms * otherLoad
    setImmediate(action)
    return () => {}
  })
  const queue = new Pacer(lifetime, options).createQueue(1)
  const task = async (): Promise<void> => {
    // A load in the same process does its work after an `await`.
    await Promise.resolve()
    ;[now, active, taskMs] = [now + ms, active + ms, taskMs + ms]
    if (taskMs === 1_000 * ms) adjustedAt = now
    if (taskMs < 2_000 * ms) queue.add(task, false)
    else ended.resolve(taskMs / 2 / (now - adjustedAt))
  }
  queue.add(task, false)
  return ended.promise
}

test.each([
  [1, 'an idle', 0, 0.9],
  [1, 'a busy', 1, 0.07],
  [60, 'a busy', 1, 0.07],
  [200, 'a busy', 1, 0.07],
])('tasks of %i ms keep to their share of %s process', async (ms, _, otherLoad, share) => {
  expect(await shareOfTasks(otherLoad, ms)).toBeCloseTo(share, 2)
})

test('a lower weight of other work leaves more time to tasks, except in a busy process', async () => {
  expect(await shareOfTasks(0.5, 1)).toBeCloseTo(0.07, 2)
  expect(await shareOfTasks(0.5, 1, { otherWorkWeight: 1.6 })).toBeGreaterThan(0.5)
  expect(await shareOfTasks(1, 1, { otherWorkWeight: 1.6 })).toBeCloseTo(0.07, 2)
})

test('urgent tasks go first without starving the others, and a queued task can become urgent', async () => {
  const queue = new Pacer(new Lifetime()).createQueue()
  const order: string[] = []
  const tasks = [...'abc123456'].map((name) => () => void order.push(name))
  for (const task of tasks) queue.add(task, false)
  for (const task of tasks.slice(3)) queue.add(task, true)
  await expect.poll(() => order.join(''), { interval: 1 }).toBe('1234a56bc')
})
