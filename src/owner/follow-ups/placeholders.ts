/**
 * Keeps the order of a key when a follow-up that failed before its `run` has blocked that key, and is redriven.
 *
 * The follow-up may need `perform` again, which takes any time. So the redrive makes its row due, and also parks its
 * command at the old position, as a *placeholder*. The key's later commands wait behind the placeholder. When the row is
 * ready to be applied, it does not become a command. It loses its due time, and the placeholder takes its result.
 */
import type { Definition } from '../../app/definition.ts'
import type { Entry } from '../../home/contract.ts'
import { applyLane, type FollowUpStore, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { stateOf } from './entry.ts'

export const isPlaceholder = ({ followUp }: Entry): boolean => followUp?.keepsPlace === true && followUp.failure === undefined

/** Returns true if a row is ready to be applied, and a placeholder waits for it. */
export const isForPlaceholder = ({ keepsPlace, lane }: StoredFollowUp): boolean => keepsPlace === true && lane === applyLane

export class Placeholders {
  /** The keys whose first parked command is a placeholder that waits for its row. */
  readonly waitingKeys = new Set<string>()
  readonly #commands: Definition['commands']
  readonly #store: Pick<FollowUpStore, 'list'>
  readonly #backlog: Pick<Backlog, 'pauseKey' | 'unblockKey' | 'keyStateOf'>

  constructor(commands: Definition['commands'], store: Pick<FollowUpStore, 'list'>, backlog: Backlog) {
    this.#commands = commands
    this.#store = store
    this.#backlog = backlog
  }

  /** Returns the parked commands that can be applied now, with the results of their rows. `parked` must be in order of position. */
  async resolve(parked: readonly Entry[]): Promise<Entry[]> {
    const resolved: Entry[] = []
    const [begunKeys, endedKeys] = [new Set<string>(), new Set<string>()]
    for (const entry of parked) {
      const { key } = entry
      if (endedKeys.has(key)) continue
      const ready = isPlaceholder(entry) ? await this.#fill(entry) : entry
      if (ready === null) endedKeys.add(key)
      else resolved.push(ready)
      if (ready !== null) begunKeys.add(key)
    }
    for (const key of begunKeys) this.waitingKeys.delete(key)
    for (const key of endedKeys.difference(begunKeys)) {
      this.waitingKeys.add(key)
      this.#backlog.pauseKey(key)
    }
    return resolved
  }

  /** Returns null while the row is not ready. The row is gone if a command has cancelled it, which the placeholder's batch notices. */
  async #fill(entry: Entry): Promise<Entry | null> {
    const number = entry.followUp?.number as number
    const [row] = await this.#store.list({ after: number - 1, limit: 1 })
    if (row?.number !== number) return entry
    if (row.due !== null) return null
    const { attempts, followUp } = stateOf(row, this.#commands.get(row.command))
    // The placeholder's own count stays, because it includes the attempts during which the process died.
    return { ...entry, attempts: Math.max(attempts, entry.attempts), followUp }
  }

  /** Called with the rows that a commit has stored without a due time. A key that misses this call is checked again after its pause. */
  resume(rows: readonly StoredFollowUp[]): void {
    for (const { key } of rows)
      if (key !== undefined && this.waitingKeys.delete(key) && this.#backlog.keyStateOf(key) === 'pausing') this.#backlog.unblockKey(key)
  }
}
