/**
 * Predicts the rows that a handler will `get` next, so that the first wave can *prefetch* them. A read is predicted if
 * one rule explains its key in the last two samples of the command: each key column has the value of a field of the
 * submitted command, or has stayed the same. A prefetch takes the locks that the next wave would take, in the same
 * order. It is made only in a batch's first attempt, with its short wait for locks. So a wrong prediction costs at most
 * that wait and one retry, which has no predictions.
 *
 * Reading rows without locks as the commands arrive would be faster, but is correct only while no other program writes
 * them.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { BoundTable } from './bound-table.ts'
import type { Lookup } from './lookups.ts'
import type { SpeculativeRun } from './speculative-run.ts'

type Source = (submitted: unknown) => unknown

interface Sample {
  readonly submitted: unknown
  /** For each read, the source of each key column, or null if the read is not predicted. */
  readonly reads: readonly { readonly lookup: Lookup; readonly lockCount: number; readonly sources: readonly Source[] | null }[]
}

const readsMax = 16

/** Getters belong to the app, and must run only inside its handlers. */
const fieldOf = (value: unknown, name: string): unknown => Object.getOwnPropertyDescriptor(Object(value), name)?.value

/** Returns the sources that have this value, among the fields of `object` and `depth` levels of their fields. */
function sourcesOf(value: unknown, object: unknown, depth: number): Source[] {
  if (typeof object !== 'object' || object === null || Array.isArray(object) || ArrayBuffer.isView(object)) return []
  return Object.keys(object).flatMap((name) => {
    const field = fieldOf(object, name)
    const inner = field === value ? [(each: unknown) => each] : depth > 0 ? sourcesOf(value, field, depth - 1) : []
    return inner.map((source) => (each: unknown) => source(fieldOf(each, name)))
  })
}

/** Above `read committed`, or under a policy, even a read that is not needed can fail. */
const mayPrefetch = ({ catalog, schema, isWritable, isSerializable, spansDatabases }: BoundTable): boolean =>
  catalog.prefetches === true && isWritable && !isSerializable && !spansDatabases && schema.hasRowSecurity !== true

export class PrefetchPredictor {
  readonly #samples = new Map<unknown, Sample>()

  /** Takes a run whose result counts as the next sample of its command. */
  learn({ command, submitted, reads: all }: SpeculativeRun): void {
    const last = this.#samples.get(command.definition)
    const reads = (all.length > readsMax ? [] : all).map(({ lookup, lookup: { kind, table, where }, lockCount, found }, index) => {
      const earlier = last?.reads[index]?.lookup
      if (index === 0 || kind !== 'get' || found === null || earlier?.table !== table || !mayPrefetch(table))
        return { lookup, lockCount, sources: null }
      const sources = table.key.map((column) =>
        [...sourcesOf(where[column], submitted, 1), () => where[column]].find((each) => each(last?.submitted) === earlier.where[column]),
      )
      return { lookup, lockCount, sources: sources.includes(undefined) ? null : (sources as Source[]) }
    })
    this.#samples.set(command.definition, { submitted, reads })
  }

  /** Passes the run's next reads to `prefetch`, but none that could overtake a lock: those after it, or beside one that is not predicted. */
  predict({ command, submitted, reads }: SpeculativeRun, prefetch: (table: BoundTable, where: Row) => void): void {
    const later = this.#samples.get(command.definition)?.reads.slice(reads.length) ?? []
    const next = later.filter(({ lookup, lockCount }) => lockCount === later[0]?.lockCount && lookup.table.isWritable)
    const keys = next.map(({ sources }) => sources?.map((source) => source(submitted)))
    if (!keys.every((key) => key?.every((value) => typeof value === 'string' || typeof value === 'number'))) return
    for (const [index, { lookup }] of next.entries()) {
      const where: Record<string, SqlValue> = {}
      for (const [at, column] of lookup.table.key.entries()) where[column] = keys[index]?.[at] as SqlValue
      prefetch(lookup.table, where)
    }
  }
}

const byTables = new WeakMap<object, PrefetchPredictor>()

/** The predictions last as long as the `BoundTables` that they refer to, which a failed segment does not leave. */
export const predictorOf = (tables: object): PrefetchPredictor => byTables.getOrInsertComputed(tables, () => new PrefetchPredictor())
