/**
 * Collects the changes to the stored follow-ups for one commit. The commit may fail, so nothing in memory changes until
 * `committed` is called.
 */
import type { Entry } from '../../home/contract.ts'
import { applyLane, type FollowUpChanges, type StoredFollowUp, substituteKeyOf } from '../../home/follow-up-contract.ts'
import { callerId } from '../outcome.ts'
import type { DueFollowUp } from './due-queue.ts'
import type { LoadedFollowUps } from './loaded-follow-ups.ts'
import { isForPlaceholder } from './placeholders.ts'
import type { NewFollowUp, Sends } from './send.ts'

export class CommitPlan {
  /** The rows that the commit stores and that then wait in a lane, by number. */
  readonly waiting = new Map<number, DueFollowUp>()
  /** The rows that the commit stores with the start of a call of `perform`. */
  readonly started: DueFollowUp[] = []
  /** The rows that the commit stores without a due time, because home stores their commands. */
  readonly accepted: StoredFollowUp[] = []
  schedules: string | undefined
  positions: string | undefined
  allowsPerform = false
  readonly #loaded: LoadedFollowUps
  readonly #nextNumber: () => number
  readonly #now: number
  readonly #deleted: number[] = []
  /** The names whose earlier follow-ups the commit removes, each with the number of the new follow-up under that name, if any. */
  readonly #names = new Map<string, number | null>()

  constructor(loaded: LoadedFollowUps, nextNumber: () => number, now: number) {
    this.#now = now
    this.#loaded = loaded
    this.#nextNumber = nextNumber
  }

  get changes(): FollowUpChanges | undefined {
    const { schedules, positions, allowsPerform } = this
    const insert = [...[...this.waiting.values(), ...this.started].map(({ row }) => row), ...this.accepted]
    if (this.#deleted.length + this.#names.size + insert.length === 0 && (schedules ?? positions) === undefined && !allowsPerform)
      return undefined
    return { deleteNumbers: this.#deleted, deleteNames: [...this.#names.keys()], insert, schedules, positions, allowsPerform }
  }

  /** Adds what a command sends and cancels. Call it in the order in which the commands ran, and before the other methods. */
  send({ cancel, followUps }: Pick<Sends, 'cancel' | 'followUps'>): void {
    for (const name of cancel) this.#takeName(name, null)
    for (const followUp of followUps) this.#add(followUp)
  }

  #add({ row, checked }: NewFollowUp): void {
    const number = this.#nextNumber()
    if (row.name !== undefined) this.#takeName(row.name, number)
    this.waiting.set(number, { row: Object.assign(row, { number, key: checked?.key ?? row.key, storedAt: this.#now }), checked })
  }

  #takeName(name: string, number: number | null): void {
    const replaced = this.#names.get(name)
    if (typeof replaced === 'number') this.waiting.delete(replaced)
    this.#names.set(name, number)
  }

  /** Returns true if this commit cancels or replaces a follow-up that was stored earlier. */
  removes({ name }: Pick<StoredFollowUp, 'name'>): boolean {
    return name !== undefined && this.#names.has(name)
  }

  /** Deletes a row that another partition has stored. */
  delete(number: number): void {
    this.#deleted.push(number)
  }

  /** Records that a command has been applied or rejected, or was a duplicate. */
  finish({ followUp }: Entry): void {
    if (followUp !== undefined && this.#loaded.stageOf(followUp.number) !== undefined) this.#deleted.push(followUp.number)
  }

  /**
   * Records that home stores a command, as a waiting command or as a dead letter. The row of a named follow-up stays,
   * so that it can still be cancelled. If the follow-up is a dead letter and has not run, a redrive needs a row to make due.
   */
  accept(entry: Entry, isDeadLetter = false): void {
    const { followUp } = entry
    if (followUp === undefined) return
    const origin = { ...followUp, failure: undefined }
    const failure = isDeadLetter ? followUp.failure : undefined
    const stage = this.#loaded.stageOf(origin.number)
    const isCancelled = origin.name !== undefined && (stage === undefined || this.removes(origin))
    if (isCancelled || (stage === 'accepted' && failure === undefined)) return
    if (stage !== undefined) this.#deleted.push(origin.number)
    if (origin.name === undefined && failure === undefined) return
    const { command, key, tenant, caller, input, traceparent } = entry
    this.accepted.push({
      ...origin,
      links: 0,
      // A redrive must not let an operator cancel the follow-up if the service may have acted, or if a placeholder waits for it.
      progress:
        failure !== undefined && (entry.attempts > 0 || origin.keepsPlace === true) ? { retriedMs: 0, attempts: 0, starts: 0 } : undefined,
      lane: applyLane,
      due: null,
      command,
      key: key === substituteKeyOf(origin) ? undefined : key,
      tenant,
      id: callerId(entry.id),
      caller,
      input,
      traceparent,
    })
  }

  replaceChanging(): void {
    for (const [before, { row, checked, isRenumbered }] of this.#loaded.changing) {
      if (this.removes(row)) continue
      this.#deleted.push(before)
      if (isForPlaceholder(row)) {
        this.accepted.push({ ...row, due: null })
        continue
      }
      const number = isRenumbered ? this.#nextNumber() : before
      this.waiting.set(number, { row: { ...row, number, storedAt: this.#now }, checked })
    }
  }

  /** Stores a row with the start of a call, in place of the row with the same number. */
  start(item: DueFollowUp): void {
    if (!this.waiting.delete(item.row.number)) this.#deleted.push(item.row.number)
    this.started.push(item)
  }

  committed(): void {
    const loaded = this.#loaded
    for (const number of this.#deleted) loaded.forget(number)
    for (const name of this.#names.keys()) loaded.forgetName(name)
    for (const row of this.accepted) loaded.setStage(row, 'accepted')
    for (const { row } of this.started) loaded.setStage(row, 'performing')
    for (const item of this.waiting.values()) loaded.stored(item)
  }
}
