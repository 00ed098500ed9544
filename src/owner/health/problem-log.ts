/**
 * Logs a trouble when it has lasted a while, and when it is over. Troubles are known by the
 * name of their check, of which there are few; so the log gets at most two lines for each
 * in `beginLooks + endLooks` looks, however a trouble comes and goes.
 *
 *   unseen ──seen at each of beginLooks──> begun ──missed at each of endLooks──> unseen
 */
import type { Finding } from '../../link/finding-contract.ts'
import { heard, tell } from '../../std/diagnostics.ts'
import { formatElapsed } from '../../std/text/format.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'

const lookEveryMs = 1_000
const beginLooks = 5
const endLooks = 5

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
  seen: number
  missed: number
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
      for (const [check, { seen }] of this.#watched)
        if (seen >= beginLooks) this.#say(`Trouble is no longer watched here (${check}).`, { check, trouble: 'left' })
    })
  }

  async look(sightings: readonly Sighting[]): Promise<void> {
    const now = performance.now()
    for (const [check, watched] of this.#watched) {
      if (sightings.some((sighting) => sighting.check === check || sighting.hides?.includes(check))) continue
      const hasBegun = watched.seen >= beginLooks
      if (hasBegun && ++watched.missed < endLooks) continue
      this.#watched.delete(check)
      const ms = Math.round(watched.lastSeenAt - watched.since)
      if (hasBegun) this.#say(`Trouble ended (${check}) after ${formatElapsed(ms)}.`, { check, trouble: 'ended', ms })
    }
    const begun = sightings.filter(({ check }) => {
      const watched = this.#watched.get(check) ?? { since: now, lastSeenAt: now, seen: 0, missed: 0 }
      this.#watched.set(check, Object.assign(watched, { lastSeenAt: now, missed: 0 }))
      return ++watched.seen === beginLooks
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
