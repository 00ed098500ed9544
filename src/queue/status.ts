/**
 * How a message stands, for whoever follows it: what its handler reports, then
 * what it returned, or why it became a dead letter.
 *
 * Only messages that were published with `track` have a status, so that others
 * cost nothing: a header asks for it. The engine keeps the newest status of a
 * message as a text. That of its end is kept before the message is acknowledged
 * or buried, so a crash in between repeats the message, and loses no result.
 *
 * A redrive must not write that status: a consumer may have kept a result by
 * then. It notes under a name of its own which death is undone (`redrive`).
 */
import { checkNames, checkWhole } from '../std/bounds.ts'
import { Rounds } from '../std/rounds.ts'
import { isThenable } from '../std/thenable.ts'
import { errorMessage } from '../std/thrown.ts'
import { Wakeup } from '../std/wakeup.ts'
import type { Death, DeathReason, QueueMessage, QueueTopic, RedriveOptions } from './contract.ts'
import type { KeptLease } from './keep-lease.ts'
import { bodyOf } from './message.ts'
import { consumerLimitTable } from './options.ts'
import { isTracked } from './partition.ts'

export interface MessageStatus {
  /** 'open' until its handler has returned; 'dead' when it is a dead letter. */
  readonly state: 'open' | 'done' | 'dead'
  /** What its handler reported last; null before. */
  readonly progress: unknown
  /** What its handler returned; null for nothing. */
  readonly result: unknown
  /** Why it is dead, or why its result could not be kept. */
  readonly reason: DeathReason | null
}

export interface StatusOptions {
  /** Default: 'default'. */
  readonly group?: string | undefined
  /** How long to wait for the end of the message, in milliseconds, up to a day. Default: 0. */
  readonly waitMs?: number | undefined
  /** Ends the waiting. */
  readonly signal?: AbortSignal | undefined
  /** Called with each report that is seen while it waits; of many in a row, with the newest. */
  readonly onProgress?: ((progress: unknown) => unknown) | undefined
}

/** As the engine keeps it. */
interface KeptStatus extends Partial<MessageStatus> {
  /** Of a dead letter: tells this death from others under its id. */
  readonly death?: string
}

const unknown: MessageStatus = Object.freeze({ state: 'open', progress: null, result: null, reason: null })
const waitMsMax = 24 * 3_600_000
/** How long the word of the engine is trusted that a status changes, in milliseconds. */
const trustMs = 5_000
/** Notes of a redrive that are on their way to the engine at once. */
const notesMax = 50

const deathOf = ({ publishedAt, redriven }: Death): string => `${publishedAt} ${redriven}`
/** No id has a space. */
const undoneName = (id: string): string => `${id} undone`

async function read(topic: QueueTopic, group: string, id: string): Promise<MessageStatus> {
  const text = await topic.status(group, id)
  if (text === null) return unknown
  const { death, ...status } = JSON.parse(text) as KeptStatus
  return death !== undefined && death === (await topic.status(group, undoneName(id))) ? unknown : { ...unknown, ...status }
}

/** The redrive of the engine; afterwards its tracked messages are 'open' again. */
export async function redrive(topic: QueueTopic, options: Omit<RedriveOptions, 'onTracked'>): Promise<number> {
  let deaths: Death[] = []
  const onTracked = (tracked: readonly Death[]): void => {
    // An id has one note and one status: those of the message that was published last.
    const inOrder = tracked.toSorted((a, b) => a.publishedAt - b.publishedAt)
    deaths = [...new Map(inOrder.map((death) => [death.id, death])).values()]
  }
  const count = await topic.redrive({ ...options, onTracked })
  const note = (death: Death): Promise<void> =>
    topic.keepStatus(options.group, undoneName(death.id), deathOf(death), consumerLimitTable.statusRetentionMs.max)
  if (deaths.length === 0) return count
  try {
    while (deaths.length > 0) await Promise.all(deaths.splice(0, notesMax).map(note))
    await topic.catchUpStatuses?.()
  } catch {
    // The messages are back, whatever becomes of the notes.
  }
  return count
}

/** The status of a message: at its end, or when the time is up. */
export async function statusOf(topic: QueueTopic, group: string, id: string, options: StatusOptions): Promise<MessageStatus> {
  checkNames('status', options, ['group', 'waitMs', 'signal', 'onProgress'])
  const { waitMs = 0, signal, onProgress } = options
  checkWhole('waitMs', waitMs, 0, waitMsMax)
  const deadline = performance.now() + waitMs
  const wakeup = new Wakeup()
  // Before the first look, so that nothing that comes meanwhile is missed.
  const stop = waitMs === 0 ? null : await topic.watchStatus(group, id, () => wakeup.wake())
  const failures: unknown[] = []
  const fail = (error: unknown): void => {
    failures.push(error)
    wakeup.wake()
  }
  try {
    for (let told = 'null'; ; ) {
      const status = await read(topic, group, id)
      if (failures.length > 0) throw failures[0]
      const progress = JSON.stringify(status.progress)
      const telling = progress === told ? undefined : onProgress?.(status.progress)
      if (isThenable(telling)) Promise.resolve(telling).catch(fail)
      told = progress
      const leftMs = deadline - performance.now()
      if (status.state !== 'open' || leftMs <= 0 || signal?.aborted === true) return status
      await wakeup.wait({ signal, ms: Math.min(leftMs, trustMs) })
    }
  } finally {
    stop?.()
  }
}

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
  readonly #message: QueueMessage
  /** An inbox has found that its work is done. */
  wasDone = false
  #progress: unknown = null
  #next: string | null = null
  readonly #writes = new Rounds(() => this.#write())

  constructor(options: ReporterOptions, message: QueueMessage) {
    this.#options = options
    this.#message = message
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
    const { topic, group } = this.#options
    // An inbox lets no handler run again that was done: its result is there.
    if (
      result === undefined &&
      (isRepeated || this.wasDone) &&
      (await topic.status(group, this.#message.id))?.startsWith(doneStart) === true
    )
      return
    await this.#keep(this.#ended(result))
  }

  async dead(reason: DeathReason): Promise<void> {
    await this.settled()
    await this.#keep(this.#reasoned({ state: 'dead', reason, death: deathOf(this.#message) }))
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
      return JSON.stringify(status)
    }
  }

  #text(status: KeptStatus): string {
    return bodyOf(status, this.#options.statusBytesMax, 'statusBytesMax')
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
    await topic.keepStatus(group, this.#message.id, text, statusRetentionMs)
  }
}

const doneStart = '{"state":"done"'

export const reporterOf = (options: ReporterOptions, message: QueueMessage): Reporter | null =>
  isTracked(message) ? new Reporter(options, message) : null
