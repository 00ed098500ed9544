import { mkdtemp, readdir, rm, stat, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import {
  bench,
  type Comparison,
  comparison,
  format,
  rotateForRound,
  type ContenderFactory,
  recordLatencies,
  runBench,
  type Sample,
  shared,
  type BenchContext,
} from './harness.ts'

let directory: string
beforeEach(async () => {
  directory = await mkdtemp(path.join(tmpdir(), 'headrace-bench-'))
})
afterEach(() => rm(directory, { recursive: true, force: true }))

/** Returns a contender that reports the given numbers as its measurements, one per round. The first number is for the warm-up round. */
function scriptedContender(numbers: readonly (number | Sample)[], log: string[] = [], name = ''): ContenderFactory {
  return () => ({
    run: async ({ index }) => {
      log.push(`${name}${index}`)
      return numbers[index + 1] as number | Sample
    },
    close: () => {
      log.push(`close ${name}`)
    },
  })
}

const run = (target: Comparison, options = {}) => runBench(bench('trial', { comparisons: [target] }), { directory, ...options })

describe('rounds', () => {
  test('run every contender once, start with a different contender each time, and follow one warm-up round', async () => {
    const log: string[] = []
    const target = comparison({
      unit: 'things/s',
      contenders: { a: scriptedContender([1, 1, 1, 1], log, 'a'), b: scriptedContender([1, 1, 1, 1], log, 'b') },
      figures: [{ name: 'a', of: 'a' }],
    })
    const [figure] = await run(target, { rounds: 3 })
    expect(log).toEqual(['b-1', 'a-1', 'a0', 'b0', 'b1', 'a1', 'a2', 'b2', 'close a', 'close b'])
    expect(figure?.rounds).toBe(3)
  })

  test('follow no warm-up round if the comparison turns it off', async () => {
    const log: string[] = []
    await run({ unit: '', warmUp: false, contenders: { a: scriptedContender([1, 1, 1], log, 'a') }, figures: [] }, { rounds: 2 })
    expect(log).toEqual(['a0', 'a1', 'close a'])
  })

  test('rotate the order so that each contender runs first equally often', () => {
    expect([0, 1, 2, 3].map((round) => rotateForRound(['a', 'b', 'c'], round).join(''))).toEqual(['abc', 'bca', 'cab', 'abc'])
  })

  test('default to five, or to one in a quick run, and can be set by the comparison or the run', async () => {
    const count = async (target: Partial<Comparison>, options: object): Promise<number | undefined> => {
      const contenders = { a: scriptedContender(Array.from({ length: 20 }, () => 1)) }
      const [figure] = await run({ unit: '', contenders, figures: [{ name: 'a', of: 'a' }], ...target }, options)
      return figure?.rounds
    }
    expect(await count({}, {})).toBe(5)
    expect(await count({}, { quick: true })).toBe(1)
    expect(await count({ rounds: 7 }, {})).toBe(7)
    expect(await count({ rounds: 7 }, { rounds: 2 })).toBe(2)
    expect(await count({ rounds: 7 }, { quick: true })).toBe(1)
  })
})

describe('a figure', () => {
  test('of one contender reports the median, minimum and maximum, and excludes the warm-up round', async () => {
    const target = comparison({
      unit: 'orders/s',
      contenders: { a: scriptedContender([9_999, 30, 10, 20]) },
      figures: [{ name: 'rate', of: 'a', goal: { atLeast: 20 } }],
    })
    expect(await run(target, { rounds: 3 })).toEqual([
      { name: 'rate', value: 20, unit: 'orders/s', goal: 20, goalIs: 'at least', met: true, median: 20, min: 10, max: 30, rounds: 3 },
    ])
  })

  test('that reports the largest measurement misses its goal if a single round does', async () => {
    const target = comparison({
      unit: 'refusals',
      contenders: { a: scriptedContender([0, 0, 7, 0]) },
      figures: [{ name: 'refused', of: 'a', largest: true, goal: { atMost: 0 } }],
    })
    expect(await run(target, { rounds: 3 })).toMatchObject([{ value: 7, median: 0, met: false }])
  })

  test('of two contenders reports the ratio of their medians, and the spread of the per-round ratios', async () => {
    const target = comparison({
      unit: 'orders/s',
      contenders: { fast: scriptedContender([0, 100, 200, 600]), slow: scriptedContender([0, 10, 10, 20]) },
      figures: [{ name: 'over slow', ratio: ['fast', 'slow'], goal: { atLeast: 20.5 } }],
    })
    expect(await run(target, { rounds: 3 })).toEqual([
      { name: 'over slow', value: 20, unit: '×', goal: 20.5, goalIs: 'at least', met: false, median: 20, min: 10, max: 30, rounds: 3 },
    ])
    const drifting = comparison({
      unit: '',
      contenders: { fast: scriptedContender([0, 10, 20, 90]), slow: scriptedContender([0, 10, 30, 30]) },
      figures: [{ name: 'ratio', ratio: ['fast', 'slow'] }],
    })
    const [figure] = await run(drifting, { rounds: 3 })
    expect(figure?.value, 'medians 20 and 30').toBeCloseTo(2 / 3)
    expect(figure?.median, 'pairs 1, 2/3, 3').toBe(1)
  })

  test('can report any field of the samples, and includes latencies if they were measured', async () => {
    const sample = (value: number, p99Ms: number): Sample => ({ value, p50Ms: p99Ms / 2, p99Ms, rssMb: value * 10 })
    const target = comparison({
      unit: 'requests/s',
      contenders: { http: scriptedContender([sample(1, 1), sample(10, 60), sample(20, 20), sample(30, 40)]) },
      figures: [
        { name: 'rate', of: 'http' },
        { name: 'p99', of: 'http', take: 'p99Ms', unit: 'ms', goal: { atMost: 50 } },
        { name: 'memory', of: 'http', take: 'rssMb', unit: 'MB', goal: { atMost: 100 } },
      ],
    })
    expect(await run(target, { rounds: 3 })).toMatchObject([
      { name: 'rate', value: 20, unit: 'requests/s', goal: null, goalIs: null, met: null, p50Ms: 20, p99Ms: 40 },
      { name: 'p99', value: 40, unit: 'ms', goal: 50, goalIs: 'at most', met: true, min: 20, max: 60 },
      { name: 'memory', value: 200, unit: 'MB', met: false },
    ])
  })

  test('is refused if it names an unknown contender or a field that was not measured', async () => {
    const contenders = { a: scriptedContender([1, 1]) }
    // @ts-expect-error the types refuse it too
    expect(() => comparison({ unit: '', contenders, figures: [{ name: 'x', of: 'b' }] })).toThrow("the figure 'x' names no contender: b")
    const target = comparison({ unit: '', contenders, figures: [{ name: 'x', of: 'a', take: 'p99Ms' }] })
    await expect(run(target, { rounds: 1 })).rejects.toThrow("takes 'p99Ms', which a did not measure")
  })
})

describe('a run', () => {
  test('gives each contender a separate directory, and deletes the directories afterwards', async () => {
    const seen: string[] = []
    const open: ContenderFactory = async (workplace) => {
      await writeFile(path.join(workplace.directory, 'data'), 'x')
      seen.push(workplace.directory)
      return { run: async () => (await stat(path.join(workplace.directory, 'data'))).size }
    }
    await run(comparison({ unit: '', contenders: { 'one/two': open, three: open }, figures: [] }), { rounds: 1 })
    expect(new Set(seen).size).toBe(2)
    expect(await readdir(directory)).toEqual([])
  })

  test('closes the opened contenders if it fails', async () => {
    const log: string[] = []
    const failing: ContenderFactory = () => ({ run: () => Promise.reject(new Error('the disk is full')) })
    const target = comparison({ unit: '', contenders: { a: scriptedContender([1, 1], log, 'a'), b: failing }, figures: [] })
    await expect(run(target)).rejects.toThrow('the disk is full')
    expect(log).toContain('close a')
    expect(await readdir(directory)).toEqual([])
  })

  test('fails if a contender reports NaN', async () => {
    const target = comparison({ unit: '', contenders: { a: scriptedContender([1, Number.NaN]) }, figures: [] })
    await expect(run(target)).rejects.toThrow('a measured no number')
  })

  test('stops before the next contender when it is interrupted', async () => {
    const interrupted = new AbortController()
    const log: string[] = []
    const stopping: ContenderFactory = () => ({
      run: async () => {
        interrupted.abort(new Error('interrupted'))
        return 1
      },
    })
    const target = comparison({ unit: '', contenders: { a: scriptedContender([1, 1], log, 'a'), b: stopping }, figures: [] })
    await expect(run(target, { signal: interrupted.signal })).rejects.toThrow('interrupted')
    expect(log).toEqual(['close a'])
  })
})

test('a shared server starts with its first user, stops with its last user, and starts again for the next user', async () => {
  const log: string[] = []
  let started = 0
  const server = shared(async () => {
    const number = started++
    return { number, close: async () => void log.push(`close ${number}`) }
  })
  const place = {} as BenchContext
  const numbers = [(await server.enter(place)).number, (await server.enter(place)).number]
  await server.leave()
  expect(log).toEqual([])
  await server.leave()
  numbers.push((await server.enter(place)).number)
  expect(log).toEqual(['close 0'])
  expect(numbers).toEqual([0, 0, 1])
})

test('latencies are recorded with a resolution of one microsecond', () => {
  const latencies = recordLatencies()
  for (let ms = 1; ms <= 100; ms++) latencies.record(ms)
  const { p50Ms, p99Ms } = latencies.percentiles()
  expect(p50Ms).toBeCloseTo(50, 0)
  expect(p99Ms).toBeCloseTo(99, 0)
  const short = recordLatencies()
  short.record(0.004)
  expect(short.percentiles().p50Ms).toBe(0.004)
})

test('numbers are formatted with at least three significant digits', () => {
  expect([0, 1234567, 123.456, 1.23456, 0.0123456, -2.5].map(format)).toEqual(['0', '1,234,567', '123', '1.23', '0.0123', '-2.5'])
})
