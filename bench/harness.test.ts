import { mkdtemp, readdir, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { afterEach, beforeEach, describe, expect, test } from 'vitest'
import { type Contender, type Figures, format, type Group, group, type RunOptions, runGroup, type Sample } from './harness.ts'

let directory: string
let log: string[]
beforeEach(async () => {
  directory = await mkdtemp(path.join(tmpdir(), 'headrace-bench-'))
  log = []
})
afterEach(() => rm(directory, { recursive: true, force: true }))

/** Returns a contender that reports these measurements, one per round. The first is for the warm-up round. */
const scripted =
  (name: string, samples: readonly (number | Sample)[] = []): Contender =>
  async ({ round }) => {
    log.push(`${name}${round}`)
    return samples[round + 1] ?? 1
  }

async function run(
  contenders: Record<string, Contender>,
  cells: (figures: Figures<string>) => string[] = () => [],
  options: RunOptions = {},
) {
  const target = group({
    async open(context) {
      context.directory()
      context.defer(() => log.push('close'))
      return contenders
    },
    report: (figures) => [[cells(figures)]],
  })
  return (await runGroup(target, { directory, ...options }))[0]?.[0]
}

describe('rounds', () => {
  test('follow one warm-up round, and each starts with another contender', async () => {
    await run({ a: scripted('a'), b: scripted('b') })
    expect(log).toEqual(['b-1', 'a-1', 'a0', 'b0', 'b1', 'a1', 'a2', 'b2', 'close'])
  })

  test.for<[Partial<Group>, RunOptions, string]>([
    [{ warmUp: false }, {}, 'a0 a1 a2'],
    [{ rounds: 2 }, {}, 'a-1 a0 a1'],
    [{ rounds: 2 }, { rounds: 1 }, 'a-1 a0'],
    [{ rounds: 2 }, { quick: true }, 'a0'],
  ])('of a group with %o in a run with %o are %s', async ([settings, options, expected]) => {
    await runGroup({ open: async () => ({ a: scripted('a') }), report: () => [], ...settings }, options)
    expect(log.join(' ')).toBe(expected)
  })

  test('can be restricted to one contender, and the cells of the other contenders are then empty', async () => {
    const contenders = { a: scripted('a'), b: scripted('b') }
    const cells = await run(contenders, ({ median, ratio }) => [median('a'), median('b'), ratio('a', 'b')], { only: 'a' })
    expect(cells).toEqual(['1.00', '', ''])
    await expect(run(contenders, undefined, { only: 'c' })).rejects.toThrow("There is no contender 'c', only a, b.")
  })
})

describe('a figure', () => {
  test('is the median with its range, without the warm-up round', async () => {
    const cells = await run({ a: scripted('a', [9_999, 300, 100, 2_000]) }, ({ of, median, worst }) => [of('a'), median('a'), worst('a')])
    expect(cells).toEqual(['300 (100–2,000)', '300', '2,000'])
  })

  test('of an even number of rounds is the mean of the two in the middle', async () => {
    expect(await run({ a: scripted('a', [0, 100, 1, 3, 2]) }, ({ median }) => [median('a')], { rounds: 4 })).toEqual(['2.5'])
  })

  test('of two contenders is the ratio of their medians, with the range of the ratios within a round', async () => {
    const contenders = { a: scripted('a', [0, 10, 20, 90]), b: scripted('b', [0, 10, 30, 30]) }
    expect(await run(contenders, ({ ratio }) => [ratio('a', 'b')])).toEqual(['0.67 (0.67–3.00)'])
  })

  test('can report any field that was measured', async () => {
    const contenders = { a: async () => ({ value: 1, p50Ms: 7 }) }
    expect(await run(contenders, ({ median }) => [median('a', 'p50Ms')])).toEqual(['7.0'])
    await expect(run(contenders, ({ median }) => [median('a', 'p99Ms')])).rejects.toThrow("'a' did not measure 'p99Ms'")
  })
})

describe('a group', () => {
  test('closes what a turn has opened before the next turn, in reverse order, even if a close fails', async () => {
    const opening: Contender = async ({ round, defer }) => {
      defer(() => log.push(`first ${round}`))
      defer(() => Promise.reject(new Error('stuck')))
      defer(() => log.push(`last ${round}`))
      return 1
    }
    await run({ opening }, undefined, { rounds: 1 })
    expect(log).toEqual(['last -1', 'first -1', 'last 0', 'first 0', 'close'])
  })

  test.for<[string, Contender, RegExp]>([
    ['throws', () => Promise.reject(new Error('no disk')), /no disk/],
    ['hangs', () => new Promise(() => {}), /timeout/],
    ['measures no number', async () => Number.NaN, /measured NaN/],
  ])('fails and cleans up if a contender %s', async ([, contender, reason]) => {
    const error = await run({ contender }, undefined, { turnMsMax: 20 }).catch((thrown: Error) => thrown.cause ?? thrown)
    expect(String(error)).toMatch(reason)
    expect(log).toEqual(['close'])
    expect(await readdir(directory)).toEqual([])
  })

  test('stops in the middle of a turn when it is interrupted', async () => {
    const interrupted = new AbortController()
    const stopping: Contender = () => new Promise(() => interrupted.abort(new Error('interrupted')))
    await expect(run({ a: scripted('a'), stopping }, undefined, { signal: interrupted.signal })).rejects.toThrow('interrupted')
    expect(log).toEqual(['close'])
  })
})

test('a number has about three digits', () => {
  expect([12_345, 2_864, 293.6, 16.14, 9.72, 1.384, 0.731, -0.4].map((value) => format(value)).join(' ')).toBe(
    '12,300 2,860 294 16.1 9.7 1.38 0.73 −0.40',
  )
})
