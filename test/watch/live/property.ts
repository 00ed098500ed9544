/**
 * Checks that live results are never stale. Random commands of every form run against random live queries (`rounds.ts`).
 * After each round has been acknowledged, every live result must equal an uncached load of the same reads. Watchers must
 * arrive at that result too, and must get their results in the order of the loads.
 */
import { expect, it, vi } from 'vitest'
import { testSeed } from '../../support/random-seed.ts'
import type { Engine } from '../../support/tables.ts'
import { type Call, isRead, textOf } from '../../tables/interpreter.ts'
import { type Loaded, startLiveApp } from './app.ts'
import { type Hold, type LiveSchema, liveSchemas, roundsOf, type SchemaName } from './rounds.ts'

/** Only a failing test waits this long. */
const watcherWaitMsMax = 20_000

type Reader = ReturnType<Awaited<ReturnType<typeof startLiveApp>>['add']>

interface Result {
  readonly reader: Reader
  truth?: string
  watcher?: Watcher | undefined
}

class Watcher {
  readonly received: Loaded[] = []
  readonly #results: ReturnType<Reader['watch']>
  readonly #ended: Promise<void>

  constructor(reader: Reader) {
    this.#results = reader.watch()
    this.#ended = this.#receive()
    this.#ended.catch(() => undefined)
  }

  async #receive(): Promise<void> {
    for await (const result of this.#results) this.received.push(result)
  }

  get hasGoneBack(): boolean {
    return this.received.some(({ serial }, index) => serial < (this.received[index - 1]?.serial ?? 0))
  }

  async arrivesAt(truth: string | undefined): Promise<boolean> {
    const arrival = vi.waitUntil(() => this.received.at(-1)?.text === truth, { timeout: watcherWaitMsMax, interval: 2 })
    return arrival.catch(() => false)
  }

  async close(): Promise<void> {
    await this.#results.return?.()
    await this.#ended
  }
}

export async function startProperty(engine: Engine, name: SchemaName) {
  const schema: LiveSchema = liveSchemas[name](engine)
  const app = await startLiveApp(engine, schema)
  /** Results after a round that has committed a write. `kept` came from the cache, although the round has written a table that they read. */
  const counts = { checked: 0, cached: 0, kept: 0, changed: 0, changedWhileHeld: 0 }

  /** Starts a load, and waits until it is held. */
  async function startHeld({ program: calls, afterCalls, isWatched }: Hold) {
    const [held, release] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()]
    const reader = app.add({ calls, hold: { afterCalls, onHeld: () => held.resolve(), release: release.promise } })
    const result: Result = { reader, truth: await reader.fresh(), watcher: isWatched ? new Watcher(reader) : undefined }
    const early = isWatched ? null : reader.live()
    await held.promise
    return { result, early, release: () => release.resolve() }
  }

  async function play(seed: number, results: Result[], log: string[]): Promise<string | null> {
    const { initial, programs, rounds } = roundsOf(schema, seed)
    const describe = ({ reader, truth }: Result, problem: string): string =>
      [problem, `fresh: ${truth}`, ...reader.calls.map((call) => `reads ${textOf(call)}`)].join('\n')
    const insert = (calls: readonly Call[]) => app.submit({ form: 'batched', listsWrites: false, isRejected: false, calls })

    async function findStale(written: ReadonlySet<string>, held?: Result): Promise<string | null> {
      const { loads } = app.counts
      const pairs = await Promise.all(results.map(({ reader }) => Promise.all([reader.live(), reader.fresh()])))
      for (const [index, [{ serial, text }, truth]] of pairs.entries()) {
        const result = results[index] as Result
        if (written.size > 0) {
          const isCached = serial <= loads
          counts.checked += 1
          counts.cached += Number(isCached)
          counts.kept += Number(isCached && result !== held && result.reader.calls.some(({ table }) => written.has(table)))
          counts[result === held ? 'changedWhileHeld' : 'changed'] += Number(truth !== result.truth)
        }
        result.truth = truth
        if (text !== truth) return describe(result, `A result is stale${result === held ? ' after a write during its load' : ''}: ${text}`)
      }
      return null
    }

    expect((await app.clear()).status).toBe('committed')
    await Promise.all(initial.map((call) => insert([call])))
    log.push(...initial.map((call) => `initial ${textOf(call)}`))
    for (const [index, calls] of programs.entries()) {
      const reader = app.add({ calls })
      results.push({ reader, watcher: index % 4 === 0 ? new Watcher(reader) : undefined })
    }
    const first = await findStale(new Set())
    if (first !== null) return first
    for (const { commands, hold, awaitsWatchers } of rounds) {
      const held = hold === null ? undefined : await startHeld(hold)
      if (held !== undefined) results.push(held.result)
      const outcomes = await Promise.all(commands.map(app.submit))
      log.push('round', ...commands.map((each, index) => `  ${outcomes[index]?.status} ${textOf(each)}`))
      const committed = commands.filter((_, index) => outcomes[index]?.status === 'committed').flatMap(({ calls }) => calls)
      const checking = findStale(new Set(committed.filter((call) => !isRead(call)).map(({ table }) => table)), held?.result)
      // Now the check has joined the held load.
      if (held !== undefined) setImmediate(held.release)
      const [stale] = await Promise.all([checking, held?.early])
      if (stale !== null) return stale
      for (const result of awaitsWatchers ? results : []) {
        const { watcher, truth } = result
        if (watcher !== undefined && (!(await watcher.arrivesAt(truth)) || watcher.hasGoneBack))
          return describe(result, `A watcher has gone back, or does not end at the truth: ${textOf(watcher.received)}`)
      }
    }
    return null
  }

  return {
    counts,
    /** Describes the first violation of a seed, and the commands before it. Returns null if there is none. */
    async violationAt(seed: number): Promise<string | null> {
      const [results, log]: [Result[], string[]] = [[], []]
      try {
        const violation = await play(seed, results, log)
        return violation && [violation, ...log].join('\n')
      } finally {
        await Promise.all(results.map(async ({ watcher }) => watcher?.close()))
      }
    },
  }
}

const schemaNames = Object.keys(liveSchemas) as SchemaName[]

/**
 * Defines a test for each schema, and one that the results have come from the cache often enough. The seeds are fixed.
 * With HEADRACE_SEEDS=n, each test instead runs n seeds, starting at the seed of the test run.
 */
export function testLiveProperty(engine: Engine, seeds: number, file: string, names: readonly SchemaName[] = schemaNames): void {
  const configuredCount = process.env['HEADRACE_SEEDS']
  const [first, count] = configuredCount === undefined ? [1, seeds] : [testSeed, Number(configuredCount)]
  const all: Awaited<ReturnType<typeof startProperty>>['counts'][] = []
  it.each(names)(`live results equal fresh loads on ${engine} with %s`, { timeout: 200_000 + count * 10_000 }, async (name) => {
    const { violationAt, counts } = await startProperty(engine, name)
    all.push(counts)
    for (let seed = first; seed < first + count; seed++) {
      // The seed also selects which actions a scenario uses, so each schema gets different ones.
      const violation = await violationAt(seed + 1_000 * schemaNames.indexOf(name))
      const repeat = `To repeat: HEADRACE_SEED=${seed} HEADRACE_SEEDS=1 npm test -- ${file} -t '${engine} with ${name}'`
      if (violation !== null) expect.fail(`${violation}\n${repeat}`)
    }
  })
  it(`many of these results on ${engine} came from the cache, and some have changed`, ({ skip }) => {
    skip(all.length < names.length)
    const sum = (name: keyof (typeof all)[number]): number => all.reduce((total, counts) => total + counts[name], 0)
    const sums = ['checked', 'cached', 'kept', 'changed', 'changedWhileHeld'] as const
    if (configuredCount !== undefined) console.log(`${engine}: ${sums.map((name) => `${sum(name)} ${name}`).join(', ')}`)
    expect(sum('cached') / sum('checked')).toBeGreaterThan(0.2)
    expect(sum('kept') / sum('checked')).toBeGreaterThan(0.05)
    expect(sum('changedWhileHeld')).toBeGreaterThan(0)
    expect(sum('changed') / sum('checked')).toBeGreaterThan(0.02)
  })
}
