/**
 * A per-connection cache of prepared statements, keyed by SQL text.
 *
 * Invariants:
 * - The server holds at most the configured number of statements per connection, plus a few that are about to be
 *   closed.
 * - A statement is executed by name alone only after the server has confirmed it. A statement that was sent in a failed
 *   pipeline may or may not exist on the server, so it is closed and parsed again. Closing a statement that does not
 *   exist is not an error.
 * - A plan does not outlive the table that it was built for. When the server reports that a table has changed (SQLSTATE
 *   0A000), all plans of all connections are rebuilt. Every plan also expires after a while, because a good plan for an
 *   empty table is a bad plan for a full table.
 * - No value is converted to a type that its column no longer has. A prepared statement keeps the parameter types that
 *   the server first inferred, and the server does not report when they become outdated. So the first use in each
 *   transaction parses the text again, without planning it, and fails if the types differ. For the rest of the
 *   transaction, its locks prevent changes to the columns.
 */
import { randomBytes } from 'node:crypto'

/** Random, because two copies of Headrace in one process may share a user's pool without knowing each other's statements. */
const namePrefix = `headrace_${randomBytes(3).toString('hex')}_`
/** No two connections share a name, so a pooler that the user has denied causes an error, and never runs another statement. */
let nextNumber = 0

const planAgeMaxMs = 30_000

export const preparedStatementsMax = 100

/** A counter that all connections of a pool share. Incrementing it after a table has changed invalidates their plans. */
export class PlanGeneration {
  #generation = 0

  get generation(): number {
    return this.#generation
  }

  invalidate(): void {
    this.#generation += 1
  }
}

interface CachedStatement {
  readonly name: string
  /** 'sent' means that the server has not responded yet, and 'doubtful' that the statement may or may not exist there. */
  state: 'sent' | 'ready' | 'doubtful'
  generation: number
  expiresAt: number
  /** The parameter types, or null if the server has not reported them. */
  types: string | null
  /** The `locks` token of `PipelineStatement` at the time when this statement was last parsed. */
  parsedUnder: object | undefined
}

/** Describes how to send a statement in a pipeline. */
export interface StatementUse {
  /** Empty if the statement is not cached. */
  readonly name: string
  readonly parse: boolean
  /** The entry to mark as confirmed or unconfirmed when the pipeline finishes. Null if no entry needs an update. */
  readonly cached: CachedStatement | null
  /**
   * The cached parameter types of the prepared statement, set only if they must be checked again. For this check, the
   * SQL text is also parsed as an unnamed statement, and the server must infer the same types.
   */
  readonly expected?: string
}

const uncached: StatementUse = { name: '', parse: true, cached: null }

export class PreparedStatements {
  readonly #plans: PlanGeneration
  /** Ordered from least to most recently used. */
  readonly #byText = new Map<string, CachedStatement>()
  /** The names of statements that are no longer used, but may still exist on the server. */
  #unused: string[] = []

  constructor(plans: PlanGeneration) {
    this.#plans = plans
  }

  /**
   * Each caller passes its own `statementsMax`, because components that share a user-supplied pool also share its
   * connections. A limit of 0 disables caching. For `locks`, see `PipelineStatement`.
   */
  use(text: string, statementsMax: number, locks?: object): StatementUse {
    if (statementsMax === 0) return uncached
    const { generation } = this.#plans
    const now = performance.now()
    const known = this.#byText.get(text)
    // The pipeline that prepares this statement is still in flight and may fail, so do not rely on the statement's name yet.
    if (known?.state === 'sent') return uncached
    if (known?.state === 'ready' && known.generation === generation && now < known.expiresAt) {
      this.#byText.delete(text)
      this.#byText.set(text, known)
      const { name, types, parsedUnder } = known
      if (locks === undefined || locks === parsedUnder || types === null) return { name, parse: false, cached: null }
      known.parsedUnder = locks
      return { name, parse: false, cached: null, expected: types }
    }
    if (known !== undefined) {
      this.#byText.delete(text)
      this.#unused.push(known.name)
    } else if (this.#byText.size >= statementsMax && !this.#dropOldest()) return uncached
    const cached: CachedStatement = {
      name: `${namePrefix}${nextNumber++}`,
      state: 'sent',
      generation,
      expiresAt: now + planAgeMaxMs,
      types: null,
      parsedUnder: locks,
    }
    this.#byText.set(text, cached)
    return { name: cached.name, parse: true, cached }
  }

  /** The statements to close at the end of the next pipeline. Pass them to `markClosed` after that pipeline has succeeded. */
  get unused(): readonly string[] {
    return this.#unused
  }

  markClosed(names: readonly string[]): void {
    if (names.length > 0) this.#unused = this.#unused.filter((name) => !names.includes(name))
  }

  /** Call this after the pipeline has succeeded. It asks for the parameter `types` of at most one statement. */
  confirm(uses: readonly StatementUse[], types: string | null): void {
    for (const { cached } of uses) {
      if (cached === null) continue
      cached.state = 'ready'
      if (cached.parsedUnder !== undefined) cached.types = types
    }
  }

  markUnconfirmed(uses: readonly StatementUse[]): void {
    for (const { cached } of uses) if (cached !== null) cached.state = 'doubtful'
  }

  /** If several components share a user's pool, this invalidates the plans of the component that used this connection first. */
  invalidatePlans(): void {
    this.#plans.invalidate()
  }

  /** Forces all statements to be prepared again. Call this when other code has closed some of them on this connection. */
  markAllUnconfirmed(): void {
    for (const cached of this.#byText.values()) if (cached.state === 'ready') cached.state = 'doubtful'
  }

  #dropOldest(): boolean {
    for (const [text, { name, state }] of this.#byText) {
      if (state === 'sent') continue
      this.#byText.delete(text)
      this.#unused.push(name)
      return true
    }
    return false
  }
}
