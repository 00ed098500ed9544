/**
 * Looks up command ids: for callers that ask for an outcome, and for commands that are about to be refused, because such
 * a command may be a resend of a command that was already accepted.
 *
 * Any client can cause these lookups at any rate, so they must stay cheap:
 * - Lookups are batched into rounds. A round scans the commands in memory once, and reads home at most twice. Home
 *   recognizes a new id by its fingerprint, without reading an outcome.
 * - Only one round runs at a time. While commands are waiting, rounds use at most a quarter of the elapsed time.
 */
import type { Home, StoredOutcome } from '../../home/contract.ts'
import type { CommandMessage } from '../../link/contract.ts'
import { isName } from '../../app/command.ts'
import { pause } from '../../std/async/backoff.ts'
import { digestOfJson, isSameInput } from '../../std/json/json-digest.ts'
import { parseJson } from '../../std/json/parse-json.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { checkAddress } from './validate.ts'
import { scopedId } from '../outcome.ts'
import type { Backlog } from '../backlog/backlog.ts'

const roundIdsMax = 1_000
/** An optional lookup is skipped while at least this many ids are waiting. */
const backlogIdsMax = 10_000
/** Each round incurs a debt of its duration times this factor, which limits lookups to a quarter of the time. */
const chargeFactor = 4
/** Rounds run without a pause until their debt exceeds this. */
const burstMs = 50
/** Without this limit, a round that waited seconds for home would cause a very long pause. */
const pauseMsMax = 250
const pollMs = 50

/**
 * The result of looking up an id. 'kept' means that the command is persisted and would survive a crash. 'running' means
 * that the command is only in memory, or that its outcome must not be reported yet.
 */
export type IdLookupResult =
  | { readonly state: 'done'; readonly outcome: StoredOutcome }
  | { readonly state: 'kept'; readonly digest: string }
  | { readonly state: 'running' | 'unknown' }

export interface IdLookupsDependencies {
  readonly home: Pick<Home, 'waitingAmong' | 'outcomes'>
  readonly backlog: Pick<Backlog, 'commandLists' | 'callers' | 'isIdle'>
  readonly stopped: AbortSignal
}

export class IdLookups {
  readonly #dependencies: IdLookupsDependencies
  /** Oldest first. */
  readonly #pending = new Map<string, PromiseWithResolvers<IdLookupResult>>()
  readonly #coalescer = new Coalescer(() => this.#runRound())
  /** When the debt of all earlier rounds will be paid off, on the monotonic clock. */
  #paidAt = 0
  #poll: Promise<void> | null = null

  constructor(dependencies: IdLookupsDependencies) {
    this.#dependencies = dependencies
  }

  get isBehind(): boolean {
    return this.#pending.size >= backlogIdsMax
  }

  /** Never shares a lookup that started before the call. Rejects with home's error if home cannot be read. */
  find(id: string): Promise<IdLookupResult> {
    const result = this.#pending.getOrInsertComputed(id, () => Promise.withResolvers<IdLookupResult>())
    this.#coalescer.trigger()
    return result.promise
  }

  /** All callers share one timer, so that their next lookups are batched together. */
  nextPoll(): Promise<void> {
    this.#poll ??= pause(pollMs, this.#dependencies.stopped).then(() => {
      this.#poll = null
    })
    return this.#poll
  }

  /**
   * Returns true if home has this command or its outcome, with the same id and input. Waits while home cannot be read.
   * Returns false after the owner has stopped.
   */
  async isInHome(message: CommandMessage): Promise<boolean> {
    const id = validScopedId(message)
    while (id !== null && !this.#dependencies.stopped.aborted) {
      const found = await this.find(id).catch(() => null)
      if (found?.state === 'done') return new RefusedInput(message).outcomeAmong(found.outcome) !== undefined
      if (found?.state === 'kept') return new RefusedInput(message).matches(found.digest)
      if (found?.state === 'unknown') return false
      await this.nextPoll()
    }
    return false
  }

  async #runRound(): Promise<void> {
    if (this.#dependencies.backlog.isIdle) this.#paidAt = 0
    const pauseMs = this.#paidAt - burstMs - performance.now()
    if (pauseMs > 0) await pause(pauseMs, this.#dependencies.stopped)
    const results = new Map<string, PromiseWithResolvers<IdLookupResult>>()
    for (const [id, result] of this.#pending) {
      if (results.size === roundIdsMax) break
      results.set(id, result)
      this.#pending.delete(id)
    }
    if (results.size === 0) return
    const startedAt = performance.now()
    try {
      const resultOf = await this.#lookUp([...results.keys()])
      for (const [id, result] of results) result.resolve(resultOf(id))
    } catch (error) {
      for (const result of results.values()) result.reject(error)
    }
    const now = performance.now()
    this.#paidAt = Math.min(Math.max(this.#paidAt, startedAt) + (now - startedAt) * chargeFactor, now + burstMs + pauseMsMax)
    if (this.#pending.size > 0) this.#coalescer.trigger()
  }

  /**
   * Searches memory, then the waiting commands in home, then the outcomes. A command moves through these places in the
   * same order, so the search cannot miss a command that moves concurrently.
   */
  async #lookUp(ids: readonly string[]): Promise<(id: string) => IdLookupResult> {
    const { home, backlog } = this.#dependencies
    const wanted = new Set(ids)
    const inMemory = new Set<string>()
    for (const commands of backlog.commandLists)
      for (const { entry, stage, inHome } of commands) if (!inHome && stage !== 'over' && wanted.has(entry.id)) inMemory.add(entry.id)
    const persisted = await home.waitingAmong(ids)
    const outcomes = await home.outcomes(ids)
    const hidden = backlog.callers.hiddenAmong(wanted)
    return (id) => {
      if (hidden.has(id)) return { state: 'running' }
      const outcome = outcomes.get(id)
      if (outcome !== undefined) return { state: 'done', outcome }
      const digest = persisted.get(id)?.digest
      if (digest !== undefined) return { state: 'kept', digest }
      return { state: inMemory.has(id) ? 'running' : 'unknown' }
    }
  }
}

/**
 * Returns the scoped id (`command/tenant/id`) of a message. Returns null if the command name, the tenant or the id is
 * invalid, because no owner can have accepted such a message. A slash in a name could even produce the scoped id of
 * another tenant's command.
 */
export function validScopedId(message: CommandMessage): string | null {
  try {
    checkAddress(message)
  } catch {
    return null
  }
  return isName(message.command) ? scopedId(message.command, message.tenant, message.id) : null
}

/** The input is parsed and hashed only if the command's id is already known, and at most once. */
export class RefusedInput {
  readonly #input: string
  #digest: string | null | undefined
  #compared: { readonly stored: string; readonly isSame: boolean } | undefined

  constructor({ input }: Pick<CommandMessage, 'input'>) {
    this.#input = input
  }

  /** Null if the input is not valid JSON. */
  get digest(): string | null {
    try {
      if (this.#digest === undefined) this.#digest = digestOfJson(parseJson(this.#input, 'The input'))
    } catch {
      this.#digest = null
    }
    return this.#digest
  }

  matches(stored: string): boolean {
    const { digest } = this
    if (this.#compared?.stored !== stored)
      this.#compared = { stored, isSame: digest !== null && isSameInput(stored, { digest, input: this.#input }) }
    return this.#compared.isSame
  }

  /** Returns the outcome or one of its duplicates, whichever belongs to this input. */
  outcomeAmong(outcome: StoredOutcome): StoredOutcome | undefined {
    return [outcome, ...(outcome.duplicates ?? [])].find(({ digest }) => this.matches(digest))
  }
}
