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
export class Plans {
  #generation = 0

  get generation(): number {
    return this.#generation
  }

  /** A table has changed: no plan is used again. */
  renew(): void {
    this.#generation += 1
  }
}

interface Kept {
  readonly name: string
  /** 'sent': not answered yet. 'doubtful': it may be there or not. */
  state: 'sent' | 'ready' | 'doubtful'
  generation: number
  usedUntil: number
  /** Of its parameters, where the server has told them. */
  types: string | null
  /** The locks under which it was parsed last. */
  parsedUnder: object | undefined
}

/** How a statement goes into a message. */
export interface Use {
  /** Empty: not kept. */
  readonly name: string
  readonly parse: boolean
  /** Told to `confirm` or `doubt` when the message is answered; null: nothing is. */
  readonly kept: Kept | null
  /** It is parsed again beside, and its parameters must get these types. */
  readonly expected?: string
}

const unkept: Use = { name: '', parse: true, kept: null }

export class PreparedStatements {
  readonly #plans: Plans
  /** The one that was used last comes last. */
  readonly #byText = new Map<string, Kept>()
  /** Names that the server may have and nobody uses. */
  #unused: string[] = []
  #numbers = 0

  constructor(plans: Plans) {
    this.#plans = plans
  }

  /** `statementsMax` is the caller's: those who share a pool of the user share its connections. 0: it is not kept. `locks`: see `Part`. */
  use(text: string, statementsMax: number, locks?: object): Use {
    if (statementsMax === 0) return unkept
    const { generation } = this.#plans
    const now = performance.now()
    const known = this.#byText.get(text)
    // Its first use is on the way, and may fail.
    if (known?.state === 'sent') return unkept
    if (known?.state === 'ready' && known.generation === generation && now < known.usedUntil) {
      this.#byText.delete(text)
      this.#byText.set(text, known)
      const { name, types, parsedUnder } = known
      if (locks === undefined || locks === parsedUnder || types === null) return { name, parse: false, kept: null }
      known.parsedUnder = locks
      return { name, parse: false, kept: null, expected: types }
    }
    if (known !== undefined) {
      this.#byText.delete(text)
      this.#unused.push(known.name)
    } else if (this.#byText.size >= statementsMax && !this.#dropOldest()) return unkept
    const kept: Kept = {
      name: `${namePrefix}${this.#numbers++}`,
      state: 'sent',
      generation,
      usedUntil: now + planAgeMaxMs,
      types: null,
      parsedUnder: locks,
    }
    this.#byText.set(text, kept)
    return { name: kept.name, parse: true, kept }
  }

  /** Names to close at the end of the next message; told to `closed` when that message came through. */
  get unused(): readonly string[] {
    return this.#unused
  }

  closed(names: readonly string[]): void {
    if (names.length > 0) this.#unused = this.#unused.filter((name) => !names.includes(name))
  }

  /** `types`: what the server has told of the parameters of the one that was described. */
  confirm(uses: readonly Use[], types: string | null): void {
    for (const { kept } of uses) {
      if (kept === null) continue
      kept.state = 'ready'
      if (kept.parsedUnder !== undefined) kept.types = types
    }
  }

  doubt(uses: readonly Use[]): void {
    for (const { kept } of uses) if (kept !== null) kept.state = 'doubtful'
  }

  /** A table has changed. In a pool of the user, the plans are those of whoever used the connection first. */
  renewPlans(): void {
    this.#plans.renew()
  }

  /** The server has forgotten some of them: somebody else has closed them on this connection. */
  doubtAll(): void {
    for (const kept of this.#byText.values()) if (kept.state === 'ready') kept.state = 'doubtful'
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
