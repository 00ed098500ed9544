/**
 * Remembers the latest steps of all flows (`link/flow-contract.ts`). Home stores no cause with an outcome, and has no
 * index that finds a follow-up's row by its cause.
 *
 * The log is a ring. A step gets a record whenever a commit stores its row, and another record with its outcome. Commands
 * that are no follow-ups get no record, so they neither pay for the log nor displace its records.
 */
import type { Entry, StoredOutcome } from '../../home/contract.ts'
import { type FollowUpOrigin, isOutgoingLane, rootOf, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import { callerId } from '../../owner/outcome.ts'

export const recordsMax = 50_000

export interface StepRecord {
  readonly command: string
  readonly id: string
  readonly root: number
  readonly sender: number
  /** The number of the step's row. */
  readonly number: number
  readonly at: number
  /** 'stored' and 'troubled' leave the state to home. A troubled step has failed at least once. */
  readonly state: 'stored' | 'troubled' | 'outgoing' | 'committed' | 'rejected' | 'cancelled'
  readonly position: number | undefined
  readonly code: string | undefined
}

export class StepLog {
  readonly #records: StepRecord[] = []
  #added = 0
  /** The highest number among the overwritten records. A row's number is higher than the position of its sender. */
  forgottenUpTo = 0

  addStored(rows: readonly StoredFollowUp[]): void {
    for (const row of rows) {
      const hasFailed = (row.failure ?? row.progress?.lastFailure) !== undefined
      this.#add(row, row.command, row.id, isOutgoingLane(row.lane) ? 'outgoing' : hasFailed ? 'troubled' : 'stored', row.dueAt)
    }
  }

  /** `code` is null for a step that has not been rejected by its handler. */
  addFinished({ command, id }: Entry, origin: FollowUpOrigin, { status, at, position }: StoredOutcome, code: string | null): void {
    // A redrive or a drop can change the state of a failed step.
    const state = status === 'failed' ? 'troubled' : status === 'rejected' && code === null ? 'cancelled' : status
    this.#add(origin, command, callerId(id), state, at, position, code ?? origin.performError?.code)
  }

  #add(
    origin: FollowUpOrigin,
    command: string,
    id: string,
    state: StepRecord['state'],
    at: number,
    position?: number,
    code?: string,
  ): void {
    const { cause, number } = origin
    if (cause.schedule !== undefined) return
    const index = this.#added++ % recordsMax
    this.forgottenUpTo = Math.max(this.forgottenUpTo, this.#records[index]?.number ?? 0)
    this.#records[index] = { command, id, root: rootOf(cause) as number, sender: cause.position, number, at, state, position, code }
  }

  /** Returns the latest record of each step of a flow by its id, oldest step first. */
  ofFlow(root: number): Map<string, StepRecord> {
    const found = new Map<string, StepRecord>()
    for (let at = this.#added - this.#records.length; at < this.#added; at++) {
      const record = this.#records[at % recordsMax] as StepRecord
      if (record.root === root) found.set(record.id, record)
    }
    return found
  }

  rootOfStepAt(position: number): number | undefined {
    return this.#records.find((record) => record.position === position)?.root
  }
}
