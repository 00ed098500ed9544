/**
 * Keeps the order of a key when a follow-up without a result of `perform` has blocked that key, and is redriven.
 *
 * The new calls can take any time. So the redrive makes the follow-up's row due, and also parks its command at the old
 * position, as a *placeholder*. The key's later commands wait behind the placeholder. When the row is ready to be
 * applied, it does not become a command. It loses its due time, and the placeholder takes its result.
 *
 * In stored data, a placeholder may lack its row, and a row may lack its placeholder.
 */
import type { Definition } from '../../app/definition.ts'
import type { Entry, Home } from '../../home/contract.ts'
import { applyLane, type FollowUpOrigin, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { scopedIdOf, stateOf } from './entry.ts'
import type { LoadedFollowUps } from './loaded-follow-ups.ts'

export const isPlaceholder = ({ placeholderOf }: Entry): boolean => placeholderOf !== undefined

export const isForPlaceholder = ({ keepsPlace, lane }: StoredFollowUp): boolean => keepsPlace === true && lane === applyLane

/** Turns the rows that lack their placeholders into ordinary rows. */
export async function withKnownPlaceholders(home: Home, rows: readonly StoredFollowUp[]): Promise<StoredFollowUp[]> {
  const parked = await home.waitingAmong(rows.filter(({ keepsPlace }) => keepsPlace).map(scopedIdOf), 'loop')
  return rows.map((row) => (row.keepsPlace === true && !parked.has(scopedIdOf(row)) ? { ...row, keepsPlace: undefined } : row))
}

export interface PlaceholderDependencies {
  readonly definition: Definition
  readonly home: Home
  readonly backlog: Backlog
  readonly loaded: LoadedFollowUps
}

export class Placeholders {
  /** The keys whose first parked command is a placeholder that waits for its row. */
  readonly waitingKeys = new Set<string>()
  readonly #dependencies: PlaceholderDependencies

  constructor(dependencies: PlaceholderDependencies) {
    this.#dependencies = dependencies
  }

  /** Returns the parked commands that can be applied now, with the results of their rows. `parked` must be in order of position. */
  async resolve(parked: readonly Entry[]): Promise<Entry[]> {
    const resolved: Entry[] = []
    const unreadyKeys = new Set<string>()
    for (const entry of parked) {
      const { key } = entry
      if (unreadyKeys.has(key)) continue
      const ready = entry.placeholderOf === undefined ? entry : await this.#fill(entry, entry.placeholderOf)
      if (ready === null) unreadyKeys.add(key)
      else resolved.push(ready)
    }
    const runningKeys = new Set(resolved.map(({ key }) => key))
    for (const key of runningKeys) this.waitingKeys.delete(key)
    for (const key of unreadyKeys.difference(runningKeys)) {
      this.waitingKeys.add(key)
      this.#dependencies.backlog.pauseKey(key)
    }
    return resolved
  }

  /** Returns null while the row is not ready. */
  async #fill({ placeholderOf: _, ...entry }: Entry, origin: FollowUpOrigin): Promise<Entry | null> {
    const { definition, home, loaded } = this.#dependencies
    const { number, name } = origin
    // Many keys may wait for a failing service. A row that was there cannot be cancelled without a name, so it need not be read again.
    if (name === undefined && this.waitingKeys.has(entry.key) && loaded.stageOf(number) !== 'accepted') return null
    const [row] = await home.followUps.list({ after: number - 1, limit: 1 }, 'loop')
    // A batch rejects a follow-up as cancelled if it has a name and no row.
    if (row?.number !== number) return { ...entry, followUp: { ...origin, name: name ?? '' } }
    if (row.due !== null) return null
    const { attempts, followUp } = stateOf(row, definition.commands.get(row.command))
    // The placeholder's own count stays, because it includes the attempts during which the process died.
    return { ...entry, attempts: Math.max(attempts, entry.attempts), followUp }
  }

  /** Called with the rows that a commit has stored without a due time. A key that misses this call is checked again after its pause. */
  resume(rows: readonly StoredFollowUp[]): void {
    const { backlog } = this.#dependencies
    for (const { key } of rows)
      if (key !== undefined && this.waitingKeys.delete(key) && backlog.keyStateOf(key) === 'pausing') backlog.unblockKey(key)
  }
}
