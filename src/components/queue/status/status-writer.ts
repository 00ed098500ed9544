/**
 * Writes the status of a tracked message (see `status.ts`). The final status is stored before the message is
 * acknowledged or becomes a dead letter. So a crash between the two steps redelivers the message, but loses no result.
 */
import { Coalescer } from '../../../std/async/coalescer.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { DeathReason, Queued, QueueMessage, QueueTopic } from '../contract.ts'
import { queuedIdentityOf } from '../reused-message-ids.ts'
import type { LeaseRenewal } from '../consumer/lease-renewal.ts'
import { serializeBody } from '../message.ts'
import { isTracked } from '../partition.ts'
import { type StoredStatus, parseStatus } from './status-contract.ts'

export interface StatusWriterOptions {
  readonly topic: QueueTopic
  readonly group: string
  readonly renewal: LeaseRenewal
  readonly statusBytesMax: number
  readonly statusRetentionMs: number
}

/** Only one call to the engine is in flight at a time. Of the reports that arrive during a call, the newest is written next. */
export class StatusWriter {
  readonly #options: StatusWriterOptions
  readonly #id: string
  readonly #queued: Queued
  /** True if the inbox shows that the message was already processed. */
  wasDone = false
  #progress: unknown = null
  #pendingText: string | null = null
  readonly #writes = new Coalescer(() => this.#write())

  constructor(options: StatusWriterOptions, message: QueueMessage) {
    this.#options = options
    this.#id = message.id
    this.#queued = queuedIdentityOf(message)
  }

  /** Throws 'message-invalid' or 'message-too-large'. The report is lost if the engine is unavailable. */
  progress(progress: unknown): void {
    this.#pendingText = this.#serialize({ state: 'open', progress })
    this.#progress = progress
    this.#writes.trigger()
  }

  /** Drops the pending progress report and waits for the write in flight, so that no report can arrive after the caller's next action. */
  async settled(): Promise<void> {
    this.#pendingText = null
    await this.#writes.settled()
  }

  /** Resolves when the result is visible to readers of the status. */
  async writeDone(result: unknown, isRepeated: boolean): Promise<void> {
    await this.settled()
    // An inbox skips the handler of a message that was already processed. Do not overwrite the earlier result.
    if (result === undefined && (isRepeated || this.wasDone) && (await this.#hasResult())) return
    await this.#persist(this.#serializeResult(result))
  }

  async writeDead(reason: DeathReason): Promise<void> {
    await this.settled()
    await this.#persist(this.#serializeWithReason({ state: 'dead', reason, death: this.#queued.stay }))
  }

  async #hasResult(): Promise<boolean> {
    const { topic, group } = this.#options
    const { state, job } = parseStatus(await topic.status(group, this.#id, this.#queued.job))
    return state === 'done' && job === this.#queued.job
  }

  #serializeResult(result: unknown): string {
    try {
      return this.#serialize({ state: 'done', progress: this.#progress, result: result ?? null })
    } catch (error) {
      const reason = { code: 'result-invalid', message: errorMessage(error), attempts: 0 }
      return this.#serializeWithReason({ state: 'done', reason })
    }
  }

  /** Omits the last progress report if it cannot be serialized. Without a final status, the message would never finish. */
  #serializeWithReason(status: StoredStatus): string {
    try {
      return this.#serialize({ ...status, progress: this.#progress })
    } catch {
      return JSON.stringify(this.#withJob(status))
    }
  }

  #serialize(status: StoredStatus): string {
    return serializeBody(this.#withJob(status), this.#options.statusBytesMax, 'statusBytesMax')
  }

  #withJob(status: StoredStatus): StoredStatus {
    const { job } = this.#queued
    return job === '' ? status : { ...status, job }
  }

  async #write(): Promise<void> {
    const text = this.#pendingText
    this.#pendingText = null
    if (text !== null) await this.#persist(text).catch(() => {})
  }

  async #persist(text: string): Promise<void> {
    const { topic, group, renewal, statusRetentionMs } = this.#options
    // Check the lease first. If this process was paused, another consumer may have stored a result in the meantime.
    await renewal.confirm()
    await topic.keepStatus(group, this.#id, text, statusRetentionMs, this.#queued.job)
  }
}

export const statusWriterFor = (options: StatusWriterOptions, message: QueueMessage): StatusWriter | null =>
  isTracked(message) ? new StatusWriter(options, message) : null
