/**
 * `headrace dlq redrive --all`: lists the dead letters that match, and then names them to the owner, step by step.
 *
 *   list    once, before anything is redriven: what fails during the run is not in the list, so the run ends
 *   pass    the letters go to the owner in order of position. When one has no room, the later letters
 *           of its key are not sent in this pass: they stay behind it for the next one
 *
 * The owner redrives a letter only if it is still the one that was listed (`ListedDeadLetter`). So a step may be sent again
 * whenever its answer is missing, to any owner, and two runs at once share the letters between them.
 */
import type { DeadLetterDocument } from '../../edge/routes/admin.ts'
import type { ListedDeadLetter, RedrivePage } from '../../link/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { errorTable } from '../../std/errors/error-table.ts'
import { formatCount, formatDuration, pluralize } from '../../std/text/format.ts'
import { retry } from '../../std/async/retry.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { requestNodeJson, type RemoteOptions } from '../shell/node-requests.ts'
import type { Terminal } from '../shell/terminal.ts'
import { type DeadLetterFilter, formatFilter, iterateDeadLetters, matchesFilter, pageReader } from './dead-letter-source.ts'

type RedriveItem = ListedDeadLetter & Pick<DeadLetterDocument, 'key' | 'blocks'>

export interface RedriveOptions {
  /** Ends the run after the step that is on its way. */
  readonly signal: AbortSignal
  /** The run gives up when no letter has moved for so many milliseconds. */
  readonly stalledMsMax?: number
}

/** Longer than a node waits for an owner. */
const stalledMsDefault = 60_000
/** Letters of one run: they are kept in memory. */
const runDeadLettersMax = 2_000_000
/** A pass begins with small steps, since live commands of a key wait behind its letters, which may all fail again. */
const pageSizeMin = 8
const pageSizeMax = 1_000
/** Steps shrink when one takes longer to apply, in milliseconds: live callers wait as long. */
const pageMsMax = 200
const retryBackoff = { baseMs: 20, maxMs: 500 }
const progressMs = 2_000

/** Besides those that the table of errors calls passing: the node, its balancer or its owner is being replaced. */
const retryableCodes: ReadonlySet<string> = new Set([
  'node-unreachable',
  'answer-unreadable',
  'fenced',
  'storage-failed',
  'http-502',
  'http-503',
  'http-504',
])
/** The request was turned away before the owner saw it. */
const refusedCodePattern = /^(admin-refused|parameter-invalid|http-4\d\d)$/

/** Resolves with the exit code. Once the letters are listed, it tells how far it came however it ends. */
export async function redriveAll(
  terminal: Terminal,
  node: RemoteOptions,
  filter: DeadLetterFilter,
  options: RedriveOptions,
): Promise<number> {
  const run = new RedriveRun(terminal, node, options)
  const { deadLetters, scanned, isTruncated } = await run.list(filter)
  const isFiltered = formatFilter(filter) !== ''
  if (deadLetters.length === 0) {
    terminal.printJson(run.counts(0))
    terminal.print(
      isFiltered
        ? `No dead letter matches ${formatFilter(filter)}. ${scanned === 0 ? 'There are none.' : `headrace dlq ls shows all ${formatCount(scanned)}.`}`
        : 'No dead letters.',
    )
    return isFiltered ? exitCodes.failed : exitCodes.ok
  }
  const startedAt = performance.now()
  try {
    for (let remaining = markUnblockedKeys(deadLetters), idlePasses = 0; remaining.length > 0; ) {
      const deferred = await run.runPass(remaining, deadLetters.length)
      idlePasses = deferred.length < remaining.length ? 0 : idlePasses + 1
      if (idlePasses > 0) await pause(backoffMs(idlePasses - 1, retryBackoff.baseMs, retryBackoff.maxMs), options.signal)
      remaining = deferred
    }
  } finally {
    printSummary(terminal, run.counts(deadLetters.length), performance.now() - startedAt)
  }
  if (isTruncated)
    terminal.print(`One run redrives at most ${formatCount(runDeadLettersMax)} dead letters. Run the command again for the rest.`)
  return isTruncated ? exitCodes.failed : exitCodes.ok
}

/** Marks the letters whose key this run will free. */
function markUnblockedKeys(deadLetters: readonly RedriveItem[]): RedriveItem[] {
  const unblockedKeys = new Set(deadLetters.filter(({ blocks }) => blocks).map(({ key }) => key))
  return deadLetters.map((deadLetter) => (unblockedKeys.has(deadLetter.key) ? { ...deadLetter, frees: true } : deadLetter))
}

interface RedriveCounts {
  readonly matched: number
  readonly redriven: number
  readonly dropped: number
  readonly gone: number
  /** Sent, and not answered. */
  readonly unknown: number
  readonly left: number
}

function printSummary(terminal: Terminal, counts: RedriveCounts, ms: number): void {
  const { matched, redriven, dropped, gone, unknown, left } = counts
  terminal.printJson(counts)
  terminal.print(`${formatCount(redriven)} of ${pluralize(matched, 'dead letter')} queued again in ${formatDuration(ms)}.`)
  if (dropped > 0) terminal.print(`${formatCount(dropped)} dropped instead: the id has since been resent, and an id is applied once.`)
  if (gone > 0) terminal.print(`${formatCount(gone)} already removed, by another run or by a request whose response was lost.`)
  if (unknown > 0) terminal.print(`${formatCount(unknown)} got no response: each is either queued or still a dead letter.`)
  if (left > 0) terminal.print(`${formatCount(left)} left as dead letters.`)
  terminal.print(
    left + unknown > 0
      ? 'Run the command again to continue.'
      : terminal.style('dim', 'Commands that fail again return to headrace dlq ls.'),
  )
}

class RedriveRun {
  readonly #terminal: Terminal
  readonly #node: RemoteOptions
  readonly #signal: AbortSignal
  readonly #stalledMsMax: number
  readonly #resultCounts = { queued: 0, dropped: 0, gone: 0 }
  #unknown = 0
  /** The node or its owner runs a release that has no steps. */
  #isOneAtATime = false
  #progressAt = performance.now()
  #reportedAt = performance.now()

  constructor(terminal: Terminal, node: RemoteOptions, { signal, stalledMsMax = stalledMsDefault }: RedriveOptions) {
    this.#terminal = terminal
    this.#node = { url: node.url, adminToken: node.adminToken }
    this.#signal = signal
    this.#stalledMsMax = stalledMsMax
  }

  counts(matched: number): RedriveCounts {
    const { queued, dropped, gone } = this.#resultCounts
    return { matched, redriven: queued, dropped, gone, unknown: this.#unknown, left: matched - queued - dropped - gone - this.#unknown }
  }

  async list(filter: DeadLetterFilter): Promise<{ deadLetters: RedriveItem[]; scanned: number; isTruncated: boolean }> {
    const read = pageReader(this.#node)
    const deadLetters: RedriveItem[] = []
    let scanned = 0
    // A node that is not there at all is not waited for.
    for await (const deadLetter of iterateDeadLetters((...page) =>
      page[0] === 0 ? read(...page) : this.#withRetry(() => read(...page)),
    )) {
      this.#signal.throwIfAborted()
      this.#progressAt = performance.now()
      scanned += 1
      if (!matchesFilter(deadLetter, filter)) continue
      if (deadLetters.length === runDeadLettersMax) return { deadLetters, scanned, isTruncated: true }
      deadLetters.push({ position: deadLetter.position, diedAt: deadLetter.diedAt, key: deadLetter.key, blocks: deadLetter.blocks })
    }
    return { deadLetters, scanned, isTruncated: false }
  }

  /** Resolves with the letters that had no room, in order. */
  async runPass(deadLetters: readonly RedriveItem[], matched: number): Promise<RedriveItem[]> {
    const deferred: RedriveItem[] = []
    const deferredKeys = new Set<string>()
    /** Taken from the list, and not yet looked at by the owner. */
    let next: RedriveItem[] = []
    let size = pageSizeMin
    const deferIfBlocked = (deadLetter: RedriveItem): boolean => deferredKeys.has(deadLetter.key) && deferred.push(deadLetter) > 0
    for (let cursor = 0; ; ) {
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
          this.#progressAt = performance.now()
        }
      }
      this.#unknown = 0
      if (reason !== null && this.#isStalled)
        throw new CliError(
          exitCodes.failed,
          'overloaded',
          `The owner has had no free capacity for ${formatDuration(this.#stalledMsMax)}. ${reason}`,
        )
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

  /** Says what goes on, now and then. */
  #noteThrottled(line: string): void {
    if (performance.now() - this.#reportedAt < progressMs) return
    this.#reportedAt = performance.now()
    this.#terminal.note(this.#terminal.style('dim', line))
  }

  async #withRetry<T>(request: () => Promise<T>): Promise<T> {
    const shouldRetry = (error: unknown): boolean => {
      if (!isInstance(error, CliError) || this.#isStalled) return false
      const isRetryable =
        retryableCodes.has(error.code) || (errorTable as Record<string, { retryable: boolean }>)[error.code]?.retryable === true
      if (isRetryable) this.#noteThrottled(`${error.message} Trying again.`)
      return isRetryable
    }
    return retry(request, { ...retryBackoff, shouldRetry, signal: this.#signal }).catch((error: unknown) => {
      this.#signal.throwIfAborted()
      throw error
    })
  }

  async #redrivePage(deadLetters: readonly RedriveItem[]): Promise<RedrivePage> {
    if (this.#isOneAtATime) return { ends: [await this.#redriveOne(deadLetters[0] as RedriveItem)], reason: null, waitedMs: 0 }
    const body = JSON.stringify({ letters: deadLetters.map(({ position, diedAt, frees }) => ({ position, diedAt, frees })) })
    const unknownBefore = this.#unknown
    this.#unknown = deadLetters.length
    try {
      return await requestNodeJson<RedrivePage>({ ...this.#node, body }, 'POST', '/admin/dead-letters/redrive')
    } catch (error) {
      if (isInstance(error, CliError) && refusedCodePattern.test(error.code)) this.#unknown = unknownBefore
      if (!isInstance(error, CliError) || (error.code !== 'route-unknown' && error.code !== 'http-404')) throw error
      this.#unknown = 0
      this.#isOneAtATime = true
      this.#terminal.note('The node or its owner runs an earlier release: redriving one at a time.')
      return this.#redrivePage(deadLetters)
    }
  }

  async #redriveOne({ position, diedAt }: RedriveItem): Promise<RedrivePage['ends'][number]> {
    const path = `/admin/dead-letters/${position}`
    try {
      if ((await requestNodeJson<DeadLetterDocument>(this.#node, 'GET', path)).diedAt !== diedAt) return 'gone'
      this.#unknown = 1
      return (await requestNodeJson<{ done: string }>(this.#node, 'POST', `${path}/redrive`)).done === 'drop' ? 'dropped' : 'queued'
    } catch (error) {
      if (isInstance(error, CliError) && error.code === 'dead-letter-unknown') return 'gone'
      throw error
    }
  }
}
