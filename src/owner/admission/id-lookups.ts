/**
 * Looks up the ids of commands that are about to be refused: such a command may be
 * a resend of one that was accepted.
 *
 * Anybody can cause refusals at any rate, so their lookups must stay cheap:
 * - Lookups share rounds. A round walks through memory once, and reads home at most
 *   twice. Home recognizes a new id by its fingerprint, without reading an outcome.
 * - One round runs at a time, and rounds take at most a quarter of the time.
 */
import type { Home, StoredOutcome } from '../../home/contract.ts'
import type { CommandMessage } from '../../link/contract.ts'
import { isName } from '../../app/command.ts'
import { pause } from '../../std/async/backoff.ts'
import { type Deferred, deferred } from '../../std/async/deferred.ts'
import { digestOfJson, isSameInput } from '../../std/json/json-digest.ts'
import { parseJson } from '../../std/json/json-input.ts'
import { Coalescer } from '../../std/async/coalescer.ts'
import { checkAddress } from './validate.ts'
import { scopedId } from '../outcome.ts'
import type { Backlog } from '../backlog/backlog.ts'

const roundIdsMax = 1_000
/** With so many ids waiting for a round, lookups that are optional are skipped. */
const backlogIdsMax = 10_000
/** A round is charged this multiple of its duration. */
const chargeFactor = 4
/** Rounds run without a pause until their charges are so far ahead of the clock, in milliseconds. */
const burstMs = 50
/** The longest pause between two rounds, in milliseconds: a round may have waited for home for seconds. */
const pauseMsMax = 250
/** The pause before a command in progress is looked up again, in milliseconds. */
const pollMs = 50

/** `persisted`: the command would survive a crash. `running`: it is only in memory, or its outcome must not be reported yet. */
export type IdLookupResult =
  | { readonly state: 'done'; readonly outcome: StoredOutcome }
  | { readonly state: 'kept'; readonly digest: string }
  | { readonly state: 'running' | 'unknown' }

export interface IdLookupsDependencies {
  readonly home: Pick<Home, 'waitingAmong' | 'outcomes'>
  readonly backlog: Pick<Backlog, 'commandLists' | 'callers'>
  /** Ends the pauses. */
  readonly stopped: AbortSignal
}

export class IdLookups {
  readonly #dependencies: IdLookupsDependencies
  /** The ids that wait for a round, oldest first. */
  readonly #pending = new Map<string, Deferred<IdLookupResult>>()
  readonly #coalescer = new Coalescer(() => this.#runRound())
  /** When all earlier rounds are paid for, on the monotonic clock. */
  #paidAt = 0
  #poll: Promise<void> | null = null

  constructor(dependencies: IdLookupsDependencies) {
    this.#dependencies = dependencies
  }

  get isBehind(): boolean {
    return this.#pending.size >= backlogIdsMax
  }

  /** Looks in memory and in home, after this call. Rejects with the errors of home. */
  find(id: string): Promise<IdLookupResult> {
    const result = this.#pending.get(id) ?? deferred<IdLookupResult>()
    this.#pending.set(id, result)
    this.#coalescer.trigger()
    return result.promise
  }

  /** Resolves when it is time to look again. All callers share one timer, and so the next round. */
  nextPoll(): Promise<void> {
    this.#poll ??= pause(pollMs, this.#dependencies.stopped).then(() => {
      this.#poll = null
    })
    return this.#poll
  }

  /** Whether home has this command or its outcome, under the same id and with the same input. Waits while home cannot be read. False after the stop. */
  async isInHome(message: CommandMessage): Promise<boolean> {
    const id = validScopedId(message)
    while (id !== null && !this.#dependencies.stopped.aborted) {
      const found = await this.find(id).catch(() => null)
      if (found?.state === 'done') return new RefusedInput(message).matches(found.outcome.digest)
      if (found?.state === 'kept') return new RefusedInput(message).matches(found.digest)
      if (found?.state === 'unknown') return false
      await this.nextPoll()
    }
    return false
  }

  async #runRound(): Promise<void> {
    const pauseMs = this.#paidAt - burstMs - performance.now()
    if (pauseMs > 0) await pause(pauseMs, this.#dependencies.stopped)
    const results = new Map<string, Deferred<IdLookupResult>>()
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

  /** The places are searched in the order in which a command passes them, so that none slips through. */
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

/** The scoped id of a message. Null if no owner can have accepted it: a slash in a name could even address another tenant. */
export function validScopedId(message: CommandMessage): string | null {
  try {
    checkAddress(message)
  } catch {
    return null
  }
  return isName(message.command) ? scopedId(message.command, message.tenant, message.id) : null
}

/** The input of a refused message. It is parsed and digested only when an id is found, and not again at each poll. */
export class RefusedInput {
  readonly #input: string
  #digest: string | null | undefined
  #compared: { readonly stored: string; readonly isSame: boolean } | undefined

  constructor({ input }: Pick<CommandMessage, 'input'>) {
    this.#input = input
  }

  /** Null when the input is not JSON. */
  get digest(): string | null {
    try {
      if (this.#digest === undefined) this.#digest = digestOfJson(parseJson(this.#input, { name: 'The input' }))
    } catch {
      this.#digest = null
    }
    return this.#digest
  }

  /** Whether a stored digest is that of this input. */
  matches(stored: string): boolean {
    const { digest } = this
    if (this.#compared?.stored !== stored)
      this.#compared = { stored, isSame: digest !== null && isSameInput(stored, { digest, input: this.#input }) }
    return this.#compared.isSame
  }
}
