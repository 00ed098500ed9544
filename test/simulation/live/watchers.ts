/**
 * Watchers of the counters. Each watcher runs the iterator of `app.watch` in the edge of a node. It moves to a random
 * node when that edge ends or the iterator fails, and sometimes without a reason, as a page that is loaded again.
 */
import type { Random } from '../../../dist/std/random.js'
import { HeadraceError } from '../../../dist/std/errors/errors.js'
import { iterateResults } from '../../../dist/watch/result-iterator.js'
import { keys } from '../app.ts'
import type { SimulationContext } from '../faults/fault.ts'
import type { Node } from '../node.ts'
import type { Watch } from '../rules/rule.ts'
import type { Process } from '../world.ts'

const queries = ['counter.live', 'counter.live', 'counter.live', 'counter.count']
/** The rules decide how much of this time a watcher may need to get the last result. In milliseconds. */
const lastResultMsMax = 90_000

export class Watchers {
  readonly #context: SimulationContext
  /** The last result of each watcher. */
  readonly #results = new Map<Watch, number | null>()

  constructor(context: SimulationContext) {
    this.#context = context
  }

  start(): void {
    const { world } = this.#context
    for (const [n, query] of queries.entries()) {
      const name = `w${n + 1}`
      const random = world.fork(name)
      if (world.shouldRun(name)) void this.#run({ name, key: keys[random.zipf(keys.length)] as string }, query, random)
    }
  }

  /** Waits until each watcher has the value that the database has, and reports how long that took. */
  async end(): Promise<void> {
    const { world, rules, rowsOf } = this.#context
    const since = world.now
    for (const watch of this.#results.keys()) {
      const stored = (): number => Number(rowsOf('counters', 'counter').find(({ name }) => name === watch.key)?.['n'] ?? 0)
      while (this.#results.get(watch) !== stored() && world.now - since < lastResultMsMax) await world.sleep(250)
      rules.watchEnded(watch, { last: this.#results.get(watch) ?? null, stored: stored(), waitedMs: world.now - since })
    }
  }

  async #run(watch: Watch, query: string, random: Random): Promise<void> {
    const { world, nodes, outside } = this.#context
    this.#results.set(watch, null)
    for (;;) {
      const node = random.pick(nodes)
      const { edge } = node
      const stayMs = random.chance(0.5) ? random.int(4_000) : null
      if (edge?.alive && node.server !== null)
        await new Promise<void>((resolve) => {
          const leave = (): void => void world.schedule(0, outside, resolve)
          edge.exitHandlers.push(leave)
          world.schedule(0, edge, () => void this.#watchAt(node, edge, watch, query, stayMs).then(leave))
        })
      await world.sleep(random.int(random.pick([5, 500])))
    }
  }

  async #watchAt(node: Node, edge: Process, watch: Watch, query: string, stayMs: number | null): Promise<void> {
    const { world, rules } = this.#context
    const { name, key } = watch
    const leaving = new AbortController()
    // After the faults, a watcher stays, because a new watch would hide a lost update.
    if (stayMs !== null) world.schedule(stayMs, edge, () => world.now < world.faultFreeSince && leaving.abort())
    const message = { query, input: JSON.stringify({ name: key }), tenant: 'default', caller: '' }
    const results = iterateResults<number>({ subscriptions: node.subscriptions, message, signals: [leaving.signal], onInterrupt() {} })
    // The first result must be as fresh as that of a query.
    const first = { node: `${name} at ${node.name}`, key }
    let isFirst = true
    rules.readStarted(first)
    try {
      for await (const n of results) {
        world.log(`${name} gets ${n} for ${query} '${key}' at ${node.name}`)
        this.#results.set(watch, n)
        rules.watched(watch, n)
        if (isFirst) rules.readFinished(first, n)
        isFirst = false
      }
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      world.log(`${node.name} ends the watch of ${name}: ${error.code}`)
      if (!isFirst || (!error.retryable && error.status < 500)) world.reportViolation('no-surprise', `${name}: ${error.message}`)
    }
  }
}
