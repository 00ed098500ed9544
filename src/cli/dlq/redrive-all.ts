/**
 * `headrace dlq redrive --all`: lists the dead letters that match, and then names them to the owner, step by step.
 *
 *   list    once, before anything is redriven: what fails during the run is not in the list, so the run ends
 *   pass    the letters go to the owner in order of position. When one has no room, the later letters
 *           of its key are not sent in this pass: they stay behind it for the next one
 *
 * The owner redrives a letter only if it is still the one that was listed (`ListedLetter`). So a step may be sent again
 * whenever its answer is missing, to any owner, and two runs at once share the letters between them.
 */
import type { LetterDocument } from '../../edge/routes/admin.ts'
import type { ListedLetter, RedriveStep } from '../../link/contract.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { errorTable } from '../../std/errors/error-table.ts'
import { formatCount, formatDuration, pluralize } from '../../std/text/format.ts'
import { insist } from '../../std/async/retry.ts'
import { isInstance } from '../../std/errors/thrown.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { askNodeJson, type RemoteOptions } from '../shell/node-requests.ts'
import type { Terminal } from '../shell/terminal.ts'
import { type Filter, filterText, lettersOf, matches, pagesOf } from './dead-letter-source.ts'

type Letter = ListedLetter & Pick<LetterDocument, 'key' | 'blocks'>

export interface RunBounds {
  /** Ends the run after the step that is on its way. */
  readonly signal: AbortSignal
  /** The run gives up when no letter has moved for so many milliseconds. */
  readonly stalledMsMax?: number
}

/** Longer than a node waits for an owner. */
const stalledMsDefault = 60_000
/** Letters of one run: they are kept in memory. */
const runLettersMax = 2_000_000
/** A pass begins with small steps, since live commands of a key wait behind its letters, which may all fail again. */
const stepLettersMin = 8
const stepLettersMax = 1_000
/** Steps shrink when one takes longer to apply, in milliseconds: live callers wait as long. */
const stepMsMax = 200
const retry = { baseMs: 20, maxMs: 500 }
const progressMs = 2_000

/** Besides those that the table of errors calls passing: the node, its balancer or its owner is being replaced. */
const passing: ReadonlySet<string> = new Set([
  'node-unreachable',
  'answer-unreadable',
  'fenced',
  'storage-failed',
  'http-502',
  'http-503',
  'http-504',
])
/** The request was turned away before the owner saw it. */
const refused = /^(admin-refused|parameter-invalid|http-4\d\d)$/

/** Resolves with the exit code. Once the letters are listed, it tells how far it came however it ends. */
export async function redriveAll(terminal: Terminal, node: RemoteOptions, filter: Filter, bounds: RunBounds): Promise<number> {
  const run = new Run(terminal, node, bounds)
  const { letters, seen, isCut } = await run.list(filter)
  const isFiltered = filterText(filter) !== ''
  if (letters.length === 0) {
    terminal.document(run.tally(0))
    terminal.print(
      isFiltered
        ? `No dead letter matches ${filterText(filter)}. ${seen === 0 ? 'There are none.' : `headrace dlq ls shows all ${formatCount(seen)}.`}`
        : 'No dead letters.',
    )
    return isFiltered ? exitCodes.failed : exitCodes.ok
  }
  const startedAt = performance.now()
  try {
    for (let rest = withFrees(letters), idle = 0; rest.length > 0; ) {
      const later = await run.pass(rest, letters.length)
      idle = later.length < rest.length ? 0 : idle + 1
      if (idle > 0) await pause(backoffMs(idle - 1, retry.baseMs, retry.maxMs), bounds.signal)
      rest = later
    }
  } finally {
    tell(terminal, run.tally(letters.length), performance.now() - startedAt)
  }
  if (isCut) terminal.print(`One run redrives at most ${formatCount(runLettersMax)} dead letters. Run the command again for the rest.`)
  return isCut ? exitCodes.failed : exitCodes.ok
}

/** Marks the letters whose key this run will free. */
function withFrees(letters: readonly Letter[]): Letter[] {
  const freed = new Set(letters.filter(({ blocks }) => blocks).map(({ key }) => key))
  return letters.map((letter) => (freed.has(letter.key) ? { ...letter, frees: true } : letter))
}

interface Tally {
  readonly matched: number
  readonly redriven: number
  readonly dropped: number
  readonly gone: number
  /** Sent, and not answered. */
  readonly unknown: number
  readonly left: number
}

function tell(terminal: Terminal, tally: Tally, ms: number): void {
  const { matched, redriven, dropped, gone, unknown, left } = tally
  terminal.document(tally)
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

class Run {
  readonly #terminal: Terminal
  readonly #node: RemoteOptions
  readonly #signal: AbortSignal
  readonly #stalledMsMax: number
  readonly #ends = { queued: 0, dropped: 0, gone: 0 }
  #unknown = 0
  /** The node or its owner runs a release that has no steps. */
  #singly = false
  #movedAt = performance.now()
  #toldAt = performance.now()

  constructor(terminal: Terminal, node: RemoteOptions, { signal, stalledMsMax = stalledMsDefault }: RunBounds) {
    this.#terminal = terminal
    this.#node = { url: node.url, adminToken: node.adminToken }
    this.#signal = signal
    this.#stalledMsMax = stalledMsMax
  }

  tally(matched: number): Tally {
    const { queued, dropped, gone } = this.#ends
    return { matched, redriven: queued, dropped, gone, unknown: this.#unknown, left: matched - queued - dropped - gone - this.#unknown }
  }

  async list(filter: Filter): Promise<{ letters: Letter[]; seen: number; isCut: boolean }> {
    const read = pagesOf(this.#node)
    const letters: Letter[] = []
    let seen = 0
    // A node that is not there at all is not waited for.
    for await (const letter of lettersOf((...page) => (page[0] === 0 ? read(...page) : this.#insist(() => read(...page))))) {
      this.#signal.throwIfAborted()
      this.#movedAt = performance.now()
      seen += 1
      if (!matches(letter, filter)) continue
      if (letters.length === runLettersMax) return { letters, seen, isCut: true }
      letters.push({ position: letter.position, diedAt: letter.diedAt, key: letter.key, blocks: letter.blocks })
    }
    return { letters, seen, isCut: false }
  }

  /** Resolves with the letters that had no room, in order. */
  async pass(letters: readonly Letter[], matched: number): Promise<Letter[]> {
    const later: Letter[] = []
    const laterKeys = new Set<string>()
    /** Taken from the list, and not yet looked at by the owner. */
    let next: Letter[] = []
    let size = stepLettersMin
    const staysBehind = (letter: Letter): boolean => laterKeys.has(letter.key) && later.push(letter) > 0
    for (let place = 0; ; ) {
      next = next.filter((letter) => !staysBehind(letter))
      for (; next.length < size && place < letters.length; place++)
        if (!staysBehind(letters[place] as Letter)) next.push(letters[place] as Letter)
      if (next.length === 0) return later.sort((a, b) => a.position - b.position)
      this.#signal.throwIfAborted()
      const { ends, reason, waitedMs } = await this.#insist(() => this.#step(next.slice(0, size)))
      for (const [at, letter] of next.splice(0, ends.length).entries()) {
        const end = ends[at] ?? 'later'
        if (end === 'later') {
          laterKeys.add(letter.key)
          later.push(letter)
        } else {
          this.#ends[end] += 1
          this.#movedAt = performance.now()
        }
      }
      this.#unknown = 0
      if (reason !== null && this.#isStalled)
        throw new CliError(
          exitCodes.failed,
          'overloaded',
          `The owner has had no free capacity for ${formatDuration(this.#stalledMsMax)}. ${reason}`,
        )
      this.#progress(matched, reason)
      if (ends.length === 0) await pause(retry.maxMs, this.#signal)
      size = Math.max(stepLettersMin, Math.min(stepLettersMax, waitedMs > stepMsMax ? ends.length >> 1 : ends.length * 2))
    }
  }

  get #isStalled(): boolean {
    return performance.now() - this.#movedAt > this.#stalledMsMax
  }

  #progress(matched: number, reason: string | null): void {
    this.#now(`${formatCount(matched - this.tally(matched).left)} of ${formatCount(matched)}${reason === null ? '' : `. ${reason}`}`)
  }

  /** Says what goes on, now and then. */
  #now(line: string): void {
    if (performance.now() - this.#toldAt < progressMs) return
    this.#toldAt = performance.now()
    this.#terminal.note(this.#terminal.style('dim', line))
  }

  async #insist<T>(ask: () => Promise<T>): Promise<T> {
    const passes = (error: unknown): boolean => {
      if (!isInstance(error, CliError) || this.#isStalled) return false
      const mayPass = passing.has(error.code) || (errorTable as Record<string, { retryable: boolean }>)[error.code]?.retryable === true
      if (mayPass) this.#now(`${error.message} Trying again.`)
      return mayPass
    }
    return insist(ask, { ...retry, passes, signal: this.#signal }).catch((error: unknown) => {
      this.#signal.throwIfAborted()
      throw error
    })
  }

  async #step(letters: readonly Letter[]): Promise<RedriveStep> {
    if (this.#singly) return { ends: [await this.#single(letters[0] as Letter)], reason: null, waitedMs: 0 }
    const body = JSON.stringify({ letters: letters.map(({ position, diedAt, frees }) => ({ position, diedAt, frees })) })
    const unknownBefore = this.#unknown
    this.#unknown = letters.length
    try {
      return await askNodeJson<RedriveStep>({ ...this.#node, body }, 'POST', '/admin/dead-letters/redrive')
    } catch (error) {
      if (isInstance(error, CliError) && refused.test(error.code)) this.#unknown = unknownBefore
      if (!isInstance(error, CliError) || (error.code !== 'route-unknown' && error.code !== 'http-404')) throw error
      this.#unknown = 0
      this.#singly = true
      this.#terminal.note('The node or its owner runs an earlier release: redriving one at a time.')
      return this.#step(letters)
    }
  }

  async #single({ position, diedAt }: Letter): Promise<RedriveStep['ends'][number]> {
    const path = `/admin/dead-letters/${position}`
    try {
      if ((await askNodeJson<LetterDocument>(this.#node, 'GET', path)).diedAt !== diedAt) return 'gone'
      this.#unknown = 1
      return (await askNodeJson<{ done: string }>(this.#node, 'POST', `${path}/redrive`)).done === 'drop' ? 'dropped' : 'queued'
    } catch (error) {
      if (isInstance(error, CliError) && error.code === 'dead-letter-unknown') return 'gone'
      throw error
    }
  }
}
