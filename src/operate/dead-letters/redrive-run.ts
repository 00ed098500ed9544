/**
 * Redrives all dead letters that match a filter, one page per request.
 *
 * - The dead letters are listed once, before any of them is redriven. Commands that fail during the redrive are not in
 *   the list, so the redrive always finishes.
 * - The list is then sent to the owner in one or more passes, in order of position. If the owner has no capacity for a
 *   dead letter, that dead letter is deferred to the next pass. The later dead letters with the same key are deferred
 *   too, so that they stay behind it.
 *
 * The owner redrives a dead letter only if it has not changed since it was listed (`ListedDeadLetter`). So a page whose
 * response was lost can safely be resent to any owner, and two concurrent redrives split the dead letters between them.
 */
import type { ListedDeadLetter, RedrivePage } from '../../link/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { errorTable } from '../../std/errors/error-table.ts'
import { formatCount, formatDuration } from '../../std/text/format.ts'
import { retry } from '../../std/async/retry.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, textFieldOf } from '../../std/errors/thrown-values.ts'
import { type DeadLetterDocument, type DeadLetterFilter, type DeadLetterInspection, iterateDeadLetters, matchesFilter } from './inspect.ts'

type RedriveItem = ListedDeadLetter & Pick<DeadLetterDocument, 'key' | 'blocks'>
type OnEnd = (position: number, end: 'queued' | 'dropped' | 'gone') => void

export interface RedriveOptions {
  /** Stops the redrive after the request that is currently in flight. */
  readonly signal: AbortSignal
  /** The redrive fails if it makes no progress for this long. */
  readonly stalledMsMax?: number
  report(line: string): void
}

/** This time is longer than the time that a node waits for an owner to become available. */
const stalledMsDefault = 60_000
/** The whole list is held in memory. */
const runDeadLettersMax = 2_000_000
/** Each pass begins with small pages, because new commands of a key wait behind its redriven commands, which may fail again. */
const pageSizeMin = 8
const pageSizeMax = 1_000
/** After a slower page, the page size is reduced, because new commands wait while a page is applied. */
const pageMsMax = 200
const retryBackoff = { baseMs: 20, maxMs: 500 }
const progressMs = 2_000

/** Retried besides the retryable codes of `errorTable`. They occur while the node, its balancer or its owner is replaced. */
const retryableCodePattern = /^(node-unreachable|answer-unreadable|fenced|storage-failed|http-(50[2-4]|52[0-4]|530))$/
/** These codes mean that the request was refused before it reached the owner. */
const refusedCodePattern = /^(admin-refused|route-unknown|parameter-invalid|http-4\d\d)$/

/** Sets `frees` on each dead letter whose key is blocked by a dead letter of this run. */
function markUnblockedKeys(deadLetters: readonly RedriveItem[]): RedriveItem[] {
  const unblockedKeys = new Set(deadLetters.filter(({ blocks }) => blocks).map(({ key }) => key))
  return deadLetters.map((deadLetter) => (unblockedKeys.has(deadLetter.key) ? { ...deadLetter, frees: true } : deadLetter))
}

export interface RedriveCounts {
  readonly matched: number
  readonly redriven: number
  readonly dropped: number
  readonly gone: number
  /** The number of dead letters that were sent to the owner in a request that received no response. */
  readonly unknown: number
  readonly left: number
}

export class RedriveRun {
  readonly #inspection: DeadLetterInspection
  readonly #report: RedriveOptions['report']
  readonly #signal: AbortSignal
  readonly #stalledMsMax: number
  readonly #resultCounts = { queued: 0, dropped: 0, gone: 0 }
  #unknown = 0
  #progressAt = performance.now()
  #reportedAt = performance.now()

  constructor(inspection: DeadLetterInspection, { signal, stalledMsMax = stalledMsDefault, report }: RedriveOptions) {
    this.#inspection = inspection
    this.#report = report
    this.#signal = signal
    this.#stalledMsMax = stalledMsMax
  }

  counts(matched: number): RedriveCounts {
    const { queued, dropped, gone } = this.#resultCounts
    return { matched, redriven: queued, dropped, gone, unknown: this.#unknown, left: matched - queued - dropped - gone - this.#unknown }
  }

  async list(filter: DeadLetterFilter): Promise<{ deadLetters: RedriveItem[]; scanned: number; isTruncated: boolean }> {
    const { list } = this.#inspection
    const deadLetters: RedriveItem[] = []
    let scanned = 0
    // The first request is not retried, so that the run fails immediately if the node is unreachable from the start.
    for await (const deadLetter of iterateDeadLetters((page) => (page.after === 0 ? list(page) : this.#withRetry(() => list(page))))) {
      this.#signal.throwIfAborted()
      this.#progressAt = performance.now()
      scanned += 1
      if (!matchesFilter(deadLetter, filter)) continue
      if (deadLetters.length === runDeadLettersMax) return { deadLetters, scanned, isTruncated: true }
      deadLetters.push({ position: deadLetter.position, diedAt: deadLetter.diedAt, key: deadLetter.key, blocks: deadLetter.blocks })
    }
    return { deadLetters, scanned, isTruncated: false }
  }

  /** Calls `onEnd` for each dead letter that is dealt with. Throws 'overloaded' if the owner has no capacity for `stalledMsMax`. */
  async redrive(deadLetters: readonly RedriveItem[], onEnd?: OnEnd): Promise<void> {
    for (let remaining = markUnblockedKeys(deadLetters), idlePasses = 0; remaining.length > 0;) {
      const deferred = await this.#runPass(remaining, deadLetters.length, onEnd)
      idlePasses = deferred.length < remaining.length ? 0 : idlePasses + 1
      if (idlePasses > 0) await pause(backoffMs(idlePasses - 1, retryBackoff.baseMs, retryBackoff.maxMs), this.#signal)
      remaining = deferred
    }
  }

  /** Resolves with the deferred dead letters, in order of position. */
  async #runPass(deadLetters: readonly RedriveItem[], matched: number, onEnd: OnEnd | undefined): Promise<RedriveItem[]> {
    const deferred: RedriveItem[] = []
    const deferredKeys = new Set<string>()
    /** Taken from the list, but not yet processed by the owner. */
    let next: RedriveItem[] = []
    let size = pageSizeMin
    const deferIfBlocked = (deadLetter: RedriveItem): boolean => deferredKeys.has(deadLetter.key) && deferred.push(deadLetter) > 0
    for (let cursor = 0; ;) {
      next = next.filter((deadLetter) => !deferIfBlocked(deadLetter))
      for (; next.length < size && cursor < deadLetters.length; cursor++)
        if (!deferIfBlocked(deadLetters[cursor] as RedriveItem)) next.push(deadLetters[cursor] as RedriveItem)
      if (next.length === 0) return deferred.sort((a, b) => a.position - b.position)
      this.#signal.throwIfAborted()
      const { ends, reason, waitedMs } = await this.#withRetry(() => this.#redrivePage(next.slice(0, size)))
      for (const [at, deadLetter] of next.splice(0, ends.length).entries()) {
        const result = ends[at] ?? 'later'
        if (result === 'later') {
          deferredKeys.add(deadLetter.key)
          deferred.push(deadLetter)
        } else {
          this.#resultCounts[result] += 1
          onEnd?.(deadLetter.position, result)
          this.#progressAt = performance.now()
        }
      }
      this.#unknown = 0
      if (reason !== null && this.#isStalled)
        throw new HeadraceError('overloaded', `The owner has had no free capacity for ${formatDuration(this.#stalledMsMax)}. ${reason}`)
      this.#reportProgress(matched, reason)
      if (ends.length === 0) await pause(retryBackoff.maxMs, this.#signal)
      size = Math.max(pageSizeMin, Math.min(pageSizeMax, waitedMs > pageMsMax ? ends.length >> 1 : ends.length * 2))
    }
  }

  get #isStalled(): boolean {
    return performance.now() - this.#progressAt > this.#stalledMsMax
  }

  #reportProgress(matched: number, reason: string | null): void {
    this.#noteThrottled(
      `${formatCount(matched - this.counts(matched).left)} of ${formatCount(matched)}${reason === null ? '' : `. ${reason}`}`,
    )
  }

  #noteThrottled(line: string): void {
    if (performance.now() - this.#reportedAt < progressMs) return
    this.#reportedAt = performance.now()
    this.#report(line)
  }

  async #withRetry<T>(request: () => Promise<T>): Promise<T> {
    const shouldRetry = (error: unknown): boolean => {
      if (this.#isStalled) return false
      const code = textFieldOf(error, 'code')
      const isRetryable =
        retryableCodePattern.test(code) || (errorTable as Record<string, { retryable: boolean }>)[code]?.retryable === true
      if (isRetryable) this.#noteThrottled(`${errorMessage(error)} Trying again.`)
      return isRetryable
    }
    return retry(request, { ...retryBackoff, shouldRetry, signal: this.#signal }).catch((error: unknown) => {
      this.#signal.throwIfAborted()
      throw error
    })
  }

  async #redrivePage(deadLetters: readonly RedriveItem[]): Promise<RedrivePage> {
    const unknownBefore = this.#unknown
    this.#unknown = deadLetters.length
    try {
      return await this.#inspection.redriveMany(deadLetters.map(({ key: _key, blocks: _blocks, ...listed }) => listed))
    } catch (error) {
      if (refusedCodePattern.test(textFieldOf(error, 'code'))) this.#unknown = unknownBefore
      throw error
    }
  }
}
