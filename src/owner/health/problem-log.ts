/**
 * Logs a problem once when it has lasted, and once when it has been gone for as long. Problems are
 * identified by the name of their check, and there are few checks. The log therefore gets at most two
 * lines per check in ten polls, however often a problem comes and goes.
 */
import type { Finding } from '../../link/finding-contract.ts'
import { Trouble } from '../../std/async/health-probe.ts'
import { heard, tell } from '../../std/diagnostics.ts'
import { formatElapsed } from '../../std/text/format.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

const lookEveryMs = 1_000
/** Reached at the fifth poll in a row, even if the timer fires slightly early. */
const lastingMs = 3.5 * lookEveryMs

/** A trouble that is known from memory. Only `explain` may ask a database, and it never rejects. */
export interface Sighting {
  readonly check: string
  /** Checks that see nothing while this trouble lasts: theirs is not over for that. */
  readonly hides?: readonly string[]
  explain(): Promise<readonly Finding[]> | readonly Finding[]
}

interface Watched {
  readonly since: number
  lastSeenAt: number
  readonly present: Trouble
  readonly absent: Trouble
}

export class TroubleLog {
  readonly #app: string
  readonly #life: Lifetime
  readonly #watched = new Map<string, Watched>()

  /** Looks until `life` is over. */
  static watch(app: string, life: Lifetime, sight: () => readonly Sighting[]): void {
    const log = new TroubleLog(app, life)
    life.every(lookEveryMs, 'idle', () => (heard('headrace:notice') ? log.look(sight()) : undefined))
  }

  constructor(app: string, life: Lifetime) {
    this.#app = app
    this.#life = life
    life.atClose(() => {
      for (const [check, { present }] of this.#watched)
        if (present.reason !== null) this.#say(`Trouble is no longer watched here (${check}).`, { check, trouble: 'left' })
    })
  }

  async look(sightings: readonly Sighting[]): Promise<void> {
    const now = performance.now()
    for (const [check, watched] of this.#watched) {
      if (sightings.some((sighting) => sighting.check === check || sighting.hides?.includes(check))) continue
      const hasBegun = watched.present.reason !== null
      if (hasBegun && !watched.absent.seen(check)) continue
      this.#watched.delete(check)
      const ms = Math.round(watched.lastSeenAt - watched.since)
      if (hasBegun) this.#say(`Trouble ended (${check}) after ${formatElapsed(ms)}.`, { check, trouble: 'ended', ms })
    }
    const begun = sightings.filter(({ check }) => {
      const watched = this.#watched.get(check) ?? { since: now, present: new Trouble(lastingMs), absent: new Trouble(lastingMs) }
      this.#watched.set(check, Object.assign(watched, { lastSeenAt: now }))
      watched.absent.over()
      return watched.present.reason === null && watched.present.seen(check)
    })
    await Promise.all(begun.map((sighting) => this.#begin(sighting)))
  }

  async #begin({ check, explain }: Sighting): Promise<void> {
    const [first, ...others] = await explain()
    if (first === undefined || this.#life.isOver) return
    const more = others.length === 0 ? '' : ` (${others.length} more: headrace doctor --url)`
    const message = `Trouble began (${check}): ${first.found}${more} ${first.remedy ?? ''}`
    this.#say(message.trimEnd(), { ...first.details, check, trouble: 'began' })
  }

  /** The end has the level of the beginning, so that no log shows only one of them. */
  #say(message: string, details: Readonly<Record<string, unknown>>): void {
    tell('headrace:notice', () => ({ app: this.#app, level: 'warn', message, details }))
  }
}
