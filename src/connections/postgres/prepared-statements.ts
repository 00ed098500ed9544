/**
 * Statements that a connection keeps parsed and planned, by their text.
 *
 * What must hold:
 * - the server keeps at most so many for a connection as the option says, and a
 *   few that are about to be closed;
 * - a name is used without its text only when the server has confirmed it: what
 *   was sent in a message that failed may be there or not, so it is closed and
 *   parsed again (closing what is not there is no error);
 * - a plan does not outlive the table that it was made for: after a change of a
 *   table that the server reports (SQLSTATE 0A000), all plans of all connections
 *   are made anew; and every plan after a while, since what was right for an
 *   empty table is not for a full one;
 * - no value passes through a type that its column no longer has. A statement keeps
 *   the types that the server once inferred for its parameters, and the server does
 *   not say when they are outdated. So the first use in a transaction has the text
 *   parsed again, but not planned, and fails when that gives other types. From
 *   then on the locks of the transaction keep the columns as they are.
 */
import { randomBytes } from 'node:crypto'

/** Two copies of Headrace in one process may share a pool of the user, and know nothing of each other's statements. */
const namePrefix = `headrace_${randomBytes(3).toString('hex')}_`

/** How long a plan is used, in milliseconds. */
const planAgeMaxMs = 30_000

/** Statements that a connection keeps, unless an option says otherwise. */
export const preparedStatementsMax = 100

/** What all connections of a pool share. */
export class PlanGeneration {
  #generation = 0

  get generation(): number {
    return this.#generation
  }

  /** A table has changed: no plan is used again. */
  invalidate(): void {
    this.#generation += 1
  }
}

interface CachedStatement {
  readonly name: string
  /** 'sent': not answered yet. 'doubtful': it may be there or not. */
  state: 'sent' | 'ready' | 'doubtful'
  generation: number
  expiresAt: number
  /** Of its parameters, where the server has told them. */
  types: string | null
  /** The locks under which it was parsed last. */
  parsedUnder: object | undefined
}

/** How a statement goes into a message. */
export interface StatementUse {
  /** Empty: not kept. */
  readonly name: string
  readonly parse: boolean
  /** Told to `confirm` or `markUnconfirmed` when the message is answered; null: nothing is. */
  readonly cached: CachedStatement | null
  /** It is parsed again beside, and its parameters must get these types. */
  readonly expected?: string
}

const uncached: StatementUse = { name: '', parse: true, cached: null }

export class PreparedStatements {
  readonly #plans: PlanGeneration
  /** The one that was used last comes last. */
  readonly #byText = new Map<string, CachedStatement>()
  /** Names that the server may have and nobody uses. */
  #unused: string[] = []
  #nextNumber = 0

  constructor(plans: PlanGeneration) {
    this.#plans = plans
  }

  /** `statementsMax` is the caller's: those who share a pool of the user share its connections. 0: it is not kept. `locks`: see `Part`. */
  use(text: string, statementsMax: number, locks?: object): StatementUse {
    if (statementsMax === 0) return uncached
    const { generation } = this.#plans
    const now = performance.now()
    const known = this.#byText.get(text)
    // Its first use is on the way, and may fail.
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
      name: `${namePrefix}${this.#nextNumber++}`,
      state: 'sent',
      generation,
      expiresAt: now + planAgeMaxMs,
      types: null,
      parsedUnder: locks,
    }
    this.#byText.set(text, cached)
    return { name: cached.name, parse: true, cached }
  }

  /** Names to close at the end of the next message; told to `markClosed` when that message came through. */
  get unused(): readonly string[] {
    return this.#unused
  }

  markClosed(names: readonly string[]): void {
    if (names.length > 0) this.#unused = this.#unused.filter((name) => !names.includes(name))
  }

  /** `types`: what the server has told of the parameters of the one that was described. */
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

  /** A table has changed. In a pool of the user, the plans are those of whoever used the connection first. */
  invalidatePlans(): void {
    this.#plans.invalidate()
  }

  /** The server has forgotten some of them: somebody else has closed them on this connection. */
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
