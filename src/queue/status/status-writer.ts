/**
 * Writes the status of a tracked message (`status.ts`). That of its end is kept before the message
 * is acknowledged or buried, so a crash in between repeats the message, and loses no result.
 */
import { Coalescer } from '../../std/async/coalescer.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import type { DeathReason, Queued, QueueMessage, QueueTopic } from '../contract.ts'
import { queuedIdentityOf } from '../job-identity.ts'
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

/** Tells how a message stands that a consumer has. One call to the engine at a time: of what is reported meanwhile the newest goes next. */
export class StatusWriter {
  readonly #options: StatusWriterOptions
  readonly #id: string
  readonly #queued: Queued
  /** An inbox has found that its work is done. */
  wasDone = false
  #progress: unknown = null
  #pendingText: string | null = null
  readonly #writes = new Coalescer(() => this.#write())

  constructor(options: StatusWriterOptions, message: QueueMessage) {
    this.#options = options
    this.#id = message.id
    this.#queued = queuedIdentityOf(message)
  }

  /** Throws 'message-invalid' and 'message-too-large'. An engine that is away misses the report. */
  progress(progress: unknown): void {
    this.#pendingText = this.#serialize({ state: 'open', progress })
    this.#progress = progress
    this.#writes.trigger()
  }

  /** Resolves when none of its reports can come after what is done next. */
  async settled(): Promise<void> {
    this.#pendingText = null
    await this.#writes.settled()
  }

  /** Resolves when whoever follows the message can see the result. */
  async writeDone(result: unknown, isRepeated: boolean): Promise<void> {
    await this.settled()
    // An inbox lets no handler run again that was done: its result is there.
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

  /** Rather without what was reported last than not at all: the message would never end. */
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
    // After this process stood still, another consumer may have kept the result.
    await renewal.confirm()
    await topic.keepStatus(group, this.#id, text, statusRetentionMs, this.#queued.job)
  }
}

export const statusWriterFor = (options: StatusWriterOptions, message: QueueMessage): StatusWriter | null =>
  isTracked(message) ? new StatusWriter(options, message) : null
