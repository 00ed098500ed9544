/**
 * Writes the status of a tracked message (`status.ts`). That of its end is kept before the message
 * is acknowledged or buried, so a crash in between repeats the message, and loses no result.
 */
import { Rounds } from '../../std/async/coalescer.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import type { DeathReason, Queued, QueueMessage, QueueTopic } from '../contract.ts'
import { queuedOf } from '../job-identity.ts'
import type { KeptLease } from '../consumer/lease-renewal.ts'
import { bodyOf } from '../message.ts'
import { isTracked } from '../partition.ts'
import { type KeptStatus, keptIn } from './status-contract.ts'

export interface ReporterOptions {
  readonly topic: QueueTopic
  readonly group: string
  readonly kept: KeptLease
  readonly statusBytesMax: number
  readonly statusRetentionMs: number
}

/** Tells how a message stands that a consumer has. One call to the engine at a time: of what is reported meanwhile the newest goes next. */
export class Reporter {
  readonly #options: ReporterOptions
  readonly #id: string
  readonly #queued: Queued
  /** An inbox has found that its work is done. */
  wasDone = false
  #progress: unknown = null
  #next: string | null = null
  readonly #writes = new Rounds(() => this.#write())

  constructor(options: ReporterOptions, message: QueueMessage) {
    this.#options = options
    this.#id = message.id
    this.#queued = queuedOf(message)
  }

  /** Throws 'message-invalid' and 'message-too-large'. An engine that is away misses the report. */
  progress(progress: unknown): void {
    this.#next = this.#text({ state: 'open', progress })
    this.#progress = progress
    this.#writes.ask()
  }

  /** Resolves when none of its reports can come after what is done next. */
  async settled(): Promise<void> {
    this.#next = null
    await this.#writes.settled()
  }

  /** Resolves when whoever follows the message can see the result. */
  async done(result: unknown, isRepeated: boolean): Promise<void> {
    await this.settled()
    // An inbox lets no handler run again that was done: its result is there.
    if (result === undefined && (isRepeated || this.wasDone) && (await this.#hasResult())) return
    await this.#keep(this.#ended(result))
  }

  async dead(reason: DeathReason): Promise<void> {
    await this.settled()
    await this.#keep(this.#reasoned({ state: 'dead', reason, death: this.#queued.stay }))
  }

  async #hasResult(): Promise<boolean> {
    const { topic, group } = this.#options
    const { state, job } = keptIn(await topic.status(group, this.#id, this.#queued.job))
    return state === 'done' && job === this.#queued.job
  }

  #ended(result: unknown): string {
    try {
      return this.#text({ state: 'done', progress: this.#progress, result: result ?? null })
    } catch (error) {
      const reason = { code: 'result-invalid', message: errorMessage(error), attempts: 0 }
      return this.#reasoned({ state: 'done', reason })
    }
  }

  /** Rather without what was reported last than not at all: the message would never end. */
  #reasoned(status: KeptStatus): string {
    try {
      return this.#text({ ...status, progress: this.#progress })
    } catch {
      return JSON.stringify(this.#withJob(status))
    }
  }

  #text(status: KeptStatus): string {
    return bodyOf(this.#withJob(status), this.#options.statusBytesMax, 'statusBytesMax')
  }

  #withJob(status: KeptStatus): KeptStatus {
    const { job } = this.#queued
    return job === '' ? status : { ...status, job }
  }

  async #write(): Promise<void> {
    const text = this.#next
    this.#next = null
    if (text !== null) await this.#keep(text).catch(() => {})
  }

  async #keep(text: string): Promise<void> {
    const { topic, group, kept, statusRetentionMs } = this.#options
    // After this process stood still, another consumer may have kept the result.
    await kept.confirm()
    await topic.keepStatus(group, this.#id, text, statusRetentionMs, this.#queued.job)
  }
}

export const reporterOf = (options: ReporterOptions, message: QueueMessage): Reporter | null =>
  isTracked(message) ? new Reporter(options, message) : null
