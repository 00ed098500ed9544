/** Callers that send the commands and queries of `app.mjs` to a group's nodes, and record the responses. */
import { createRandom } from '../../src/std/random.ts'
import { testSeed } from '../support/random-seed.ts'

/** The prefix of a command's name, and of the names of the counters that the command increments. */
export type Family = 'counter' | 'ledger' | 'both'
/** The prefix of a query's name. Each query reads one database. */
export type Source = 'counter' | 'ledger'

export const familyOf = (key: string): Family => key.split('-')[0] as Family
export const sourcesOf = (key: string): Source[] => (familyOf(key) === 'both' ? ['ledger', 'counter'] : [familyOf(key) as Source])

interface Target {
  readonly name: string
  readonly node: { readonly url: string }
}

export interface SendOptions {
  /** The nodes to choose from for each attempt. Default: all nodes. */
  readonly through?: readonly Target[]
  readonly id?: string
  readonly usesTables?: boolean
}

export interface LoadOptions {
  readonly callers?: number
  readonly keys?: number
  /** The families of the commands. A family that is listed twice gets twice the share. The test may change the array. */
  readonly families?: readonly Family[]
}

/** Each time this many results have arrived, the callers switch between sending only table commands and sending a mix of commands. */
const resultsPerPhase = 25

export const pause = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

export class Callers {
  /** The counter and the result of each acknowledged command, by command id. */
  readonly results = new Map<string, { readonly key: string; readonly n: number }>()
  /** The queries that returned a lower count than a command had already returned. */
  readonly staleReads: string[] = []
  /** The attempts that were refused, or that received no response. */
  readonly failures: string[] = []
  readonly #targets: readonly Target[]
  readonly #known = new Map<string, number>()
  readonly #random = createRandom(testSeed)
  readonly #stopped = new AbortController()
  #sent = 0

  constructor(targets: readonly Target[]) {
    this.#targets = targets
  }

  /** Increments a counter, and resends the command until it is acknowledged. Returns the new value. */
  async add(key: string, { through = this.#targets, id = `id-${this.#sent++}`, usesTables = false }: SendOptions = {}): Promise<number> {
    const outcome = await this.#requestUntilOk(through, `/commands/${familyOf(key)}.${usesTables ? 'bump' : 'add'}`, {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': id },
      body: JSON.stringify({ name: key }),
    })
    return this.#record(id, key, outcome)
  }

  /** Asks for the outcome of an `add` command until a node reports it. The report counts as an acknowledgement. */
  async awaitOutcome(key: string, id: string, through: readonly Target[]): Promise<number> {
    return this.#record(id, key, await this.#requestUntilOk(through, `/outcomes/${familyOf(key)}.add/${id}`))
  }

  #record(id: string, key: string, outcome: unknown): number {
    const { result: n } = outcome as { result: number }
    this.results.set(id, { key, n })
    this.#known.set(key, Math.max(n, this.#known.get(key) ?? 0))
    return n
  }

  /** Reads a counter from one database through the cache, and records the read if it is stale. */
  async read(source: Source, key: string, through = this.#targets): Promise<number> {
    const least = this.#known.get(key) ?? 0
    const seen = (await this.#requestUntilOk(through, `/queries/${source}.count?name=${key}`)) as number
    if (seen < least) this.staleReads.push(`stale read of ${key} from ${source}: ${seen} after ${least}`)
    return seen
  }

  /** Increments a counter through each of the nodes in turn, and reads the counter through all of them after each increment. */
  async visit(key: string, nodes = this.#targets): Promise<void> {
    for (const writer of nodes) {
      await this.add(key, { through: [writer] })
      await Promise.all(nodes.flatMap((reader) => sourcesOf(key).map((source) => this.read(source, key, [reader]))))
    }
  }

  /** Writes and reads through all nodes. Calls `injectFault` after 100 results, and stops 100 results after `injectFault` has finished. */
  async load(injectFault: () => Promise<unknown>, { callers = 12, keys = 3, families = ['counter'] }: LoadOptions): Promise<void> {
    let isRunning = true
    const caller = async (place: number): Promise<void> => {
      for (let turn = 0; isRunning; turn++) {
        const key = `${this.#random.pick(families)}-${(place + turn) % keys}`
        // Half of the time, all callers send table commands. A batch sends its writes together with its commit only if it
        // consists entirely of table commands.
        await this.add(key, { usesTables: Math.floor(this.results.size / resultsPerPhase) % 2 === 0 || this.#random.chance(0.25) })
        for (const source of sourcesOf(key)) await this.read(source, key)
      }
    }
    const more = async (): Promise<void> => {
      for (const least = this.results.size + 100; this.results.size < least && !this.#stopped.signal.aborted;) await pause(20)
    }
    const script = async (): Promise<void> => {
      try {
        await more()
        await injectFault()
        await more()
      } finally {
        isRunning = false
      }
    }
    await Promise.all([script(), ...Array.from({ length: callers }, (_, place) => caller(place))])
  }

  /** Makes all requests fail, so that a failed test leaves no caller running. */
  stop(): void {
    this.#stopped.abort()
  }

  async #requestUntilOk(through: readonly Target[], path: string, options: RequestInit = {}): Promise<unknown> {
    for (;;) {
      if (this.#stopped.signal.aborted) throw new Error(`The test ended before ${path} succeeded. Last failure: ${this.failures.at(-1)}`)
      const { node, name } = this.#random.pick(through)
      try {
        const response = await fetch(`${node.url}${path}`, { ...options, signal: AbortSignal.timeout(20_000) })
        if (response.status === 200) return await response.json()
        this.failures.push(`${name}: ${path}: ${response.status} ${await response.text()}`)
      } catch (error) {
        this.failures.push(`${name}: ${path}: ${String((error as Error).cause ?? error)}`)
      }
      const failure = this.failures.at(-1)
      if (failure?.includes('"status":"failed"')) throw new Error(`A command became a dead letter, so no retry can succeed. ${failure}`)
      await pause(20)
    }
  }
}
