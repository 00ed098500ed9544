/**
 * An in-memory saga log, for tests of sagas and for simulations. The store holds the data that survives a crash. Each
 * log object is a client of the store, and represents the connection of one process.
 */
import { checkNames } from '../../../../std/options/bounds.ts'
import { HeadraceError } from '../../../../std/errors/errors.ts'
import {
  type ClaimRequest,
  type ListRequest,
  newRunRow,
  type NewRun,
  type OwnerHeartbeat,
  type RunCensus,
  type RunRow,
  type RunWrite,
  type SagaLog,
  type StoredRun,
  parseRunRow,
} from '../log-contract.ts'

export type SagaLogCall = Exclude<keyof SagaLog, 'engine' | 'location' | 'close'>

/** With `lost-before`, a call has no effect. With `lost-after`, the call takes effect but its response is lost. */
export type SagaLogFault = 'lost-before' | 'lost-after'

export interface MemorySagaLogOptions {
  /** The store, which several clients can share. Default: a new store. */
  readonly store?: MemorySagaStore | undefined
  /** Returns the fault to inject into a call, or null for no fault. Default: no faults. */
  readonly fault?: ((call: SagaLogCall) => SagaLogFault | null) | undefined
  /** Simulates latency. The returned promise is awaited before and after each call. Default: no delay. */
  readonly travel?: ((call: SagaLogCall) => Promise<void>) | undefined
}

/** The data that all clients of one in-memory saga log share. */
export class MemorySagaStore {
  readonly runs = new Map<string, RunRow>()
  readonly journals = new Map<string, string[]>()
  readonly beats = new Map<string, number>()
}

export interface MemorySagaLog extends SagaLog {
  readonly store: MemorySagaStore
  /** Simulates a crash of this client's process. Its later calls have no effect, and fail with 'engine-unavailable'. */
  kill(): void
}

/**
 * Creates an in-memory saga log, for tests.
 *
 * ```ts
 * await using orchestrator = createOrchestrator({ deployment: 'test', log: memorySagaLog(), runs: [checkout] })
 * const run = await orchestrator.start(checkout, 'order-1', { sku: 'tea', buyer: 'ann' })
 * assert.equal((await run.wait()).status, 'completed')
 * ```
 */
export function memorySagaLog(options: MemorySagaLogOptions = {}): MemorySagaLog {
  checkNames('memorySagaLog', options, ['store', 'fault', 'travel'])
  return new MemoryLog(options)
}

class MemoryLog implements MemorySagaLog {
  readonly engine = 'memory'
  readonly store: MemorySagaStore
  readonly #options: MemorySagaLogOptions
  #isKilled = false

  constructor(options: MemorySagaLogOptions) {
    this.#options = options
    this.store = options.store ?? new MemorySagaStore()
  }

  kill(): void {
    this.#isKilled = true
  }

  start(run: NewRun): Promise<{ created: boolean; run: StoredRun }> {
    return this.#call('start', () => {
      const { runs, journals } = this.store
      const existing = runs.get(run.id)
      if (existing !== undefined) return { created: false, run: parseRunRow(existing) }
      const row = newRunRow(run, Date.now())
      runs.set(run.id, row)
      journals.set(run.id, [])
      return { created: true, run: parseRunRow(row) }
    })
  }

  claim({ owner, from, names, limit, except = [] }: ClaimRequest): Promise<StoredRun[]> {
    return this.#call('claim', () =>
      [...this.store.runs.values()]
        .filter((row) => row.status === 'running' && from.includes(row.owner) && names.includes(row.name))
        .filter((row) => !except.includes(row.id))
        .sort((a, b) => a.changed_at - b.changed_at || (a.id < b.id ? -1 : 1))
        .slice(0, limit)
        .map((row) => parseRunRow(this.#update(row, { owner, epoch: row.epoch + 1 }))),
    )
  }

  append({ id, epoch, after, records, end }: RunWrite): Promise<void> {
    return this.#call('append', () => {
      const row = this.store.runs.get(id)
      if (row === undefined || row.epoch !== epoch || row.status !== 'running' || row.records !== after)
        throw new HeadraceError('saga-taken', `The run '${id}' no longer belongs to the owner of epoch ${epoch}.`)
      this.store.journals.get(id)?.push(...records)
      this.#update(row, { records: after + records.length, ...(end === undefined ? {} : { ...end, owner: '' }) })
    })
  }

  read(ids: readonly string[]): Promise<StoredRun[]> {
    return this.#call('read', () =>
      [...new Set(ids)].flatMap((id) => {
        const row = this.store.runs.get(id)
        return row === undefined ? [] : [parseRunRow(row)]
      }),
    )
  }

  records(id: string): Promise<string[]> {
    return this.#call('records', () => [...(this.store.journals.get(id) ?? [])])
  }

  list({ status, names, after = '', limit }: ListRequest): Promise<StoredRun[]> {
    return this.#call('list', () =>
      [...this.store.runs.values()]
        .filter((row) => row.id > after && (status === undefined || row.status === status) && (names?.includes(row.name) ?? true))
        .sort((a, b) => (a.id < b.id ? -1 : 1))
        .slice(0, limit)
        .map(parseRunRow),
    )
  }

  census(names?: readonly string[]): Promise<RunCensus[]> {
    return this.#call('census', () => {
      const found = new Map<string, RunCensus>()
      for (const { name, status, started_at: startedAt } of this.store.runs.values()) {
        if ((status !== 'running' && status !== 'parked') || names?.includes(name) === false) continue
        const existing = found.get(`${status} ${name}`)
        const oldestStartedAt = Math.min(existing?.oldestStartedAt ?? startedAt, startedAt)
        found.set(`${status} ${name}`, { name, status, count: (existing?.count ?? 0) + 1, oldestStartedAt })
      }
      return [...found.values()]
    })
  }

  redrive(id: string, record: string): Promise<boolean> {
    return this.#call('redrive', () => {
      const row = this.store.runs.get(id)
      if (row === undefined || row.status !== 'parked') return false
      this.store.journals.get(id)?.push(record)
      this.#update(row, { status: 'running', owner: '', epoch: row.epoch + 1, records: row.records + 1, error: null })
      return true
    })
  }

  beat(owner: string): Promise<OwnerHeartbeat[]> {
    return this.#call('beat', () => {
      const { beats, runs } = this.store
      beats.set(owner, (beats.get(owner) ?? 0) + 1)
      const silent = [...runs.values()].filter((row) => row.status === 'running' && row.owner !== '' && !beats.has(row.owner))
      return [
        ...[...beats].map(([each, count]) => ({ owner: each, beats: count })),
        ...[...new Set(silent.map((row) => row.owner))].map((each) => ({ owner: each, beats: 0 })),
      ]
    })
  }

  leave(owner: string): Promise<void> {
    return this.#call('leave', () => {
      for (const row of this.store.runs.values()) if (row.owner === owner && row.status === 'running') this.#update(row, { owner: '' })
      this.store.beats.delete(owner)
    })
  }

  prune(before: number, limit: number, names?: readonly string[]): Promise<number> {
    return this.#call('prune', () => {
      const { runs, journals } = this.store
      const expired = [...runs.values()]
        .filter((row) => (row.status === 'completed' || row.status === 'undone') && row.changed_at < before)
        .filter(({ name }) => names?.includes(name) ?? true)
        .slice(0, limit)
      for (const { id } of expired) {
        runs.delete(id)
        journals.delete(id)
      }
      return expired.length
    })
  }

  async close(): Promise<void> {
    this.#isKilled = true
  }

  #update(row: RunRow, change: Partial<RunRow>): RunRow {
    const next = { ...row, ...change, changed_at: Date.now() }
    this.store.runs.set(row.id, next)
    return next
  }

  async #call<T>(call: SagaLogCall, run: () => T): Promise<T> {
    await this.#options.travel?.(call)
    if (this.#isKilled) throw unavailableError()
    const fault = this.#options.fault?.(call) ?? null
    if (fault === 'lost-before') throw unavailableError()
    const result = run()
    await this.#options.travel?.(call)
    if (fault === 'lost-after' || this.#isKilled) throw unavailableError()
    return result
  }
}

function unavailableError(): HeadraceError {
  return new HeadraceError('engine-unavailable', 'The saga log in memory cannot be reached.')
}
