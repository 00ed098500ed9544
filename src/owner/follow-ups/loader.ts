/**
 * Reads due follow-ups from home, and validates them against the app that runs now.
 *
 * A follow-up that cannot be applied yet is *postponed*: it stays in home as it is, and the reads pass over it. From
 * time to time the reads start again at the beginning, and the next owner also finds it in its original place. There
 * are two reasons to postpone a follow-up:
 *
 * - Its command is unknown, or its input is refused. Versions of an app change node by node, so the follow-up becomes a
 *   dead letter only after an hour.
 * - A caller would be refused for its key or its command, by `keyParkedMax` or `deadLettersMax`. The later follow-ups
 *   of that key or command are postponed too, so that they keep their order.
 */
import type { Definition } from '../../app/definition.ts'
import type { Home } from '../../home/contract.ts'
import { type FollowUpFailure, isOutgoingLane, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import { notify } from '../../std/diagnostics.ts'
import { type ValidatedCommand, validateAs } from '../admission/validate.ts'
import type { Backlog } from '../backlog/backlog.ts'
import { messageHashOf, type QueueWatch } from '../command-queue/poison-messages.ts'
import { failureOf, unknownMsMax } from '../failures/retry-policy.ts'
import { type DueFollowUp, keyOfFollowUp, pageRowsMax } from './due-queue.ts'
import type { LoadedFollowUps } from './loaded-follow-ups.ts'
import { isForPlaceholder, withKnownPlaceholders } from './placeholders.ts'
import { isRefusal, laneOf } from './send.ts'

/** The delay before postponed follow-ups are read again doubles each time, within these bounds. */
const revisitMsMin = 1_000
const revisitMsMax = 600_000
/** Reading postponed follow-ups again just to turn them into dead letters is done at most this often. */
const expiryMsMin = 60_000

/** Null if the validation is left to the follow-up's batch, which retries it. */
type Validation = ValidatedCommand | FollowUpFailure | null

const crashFailure: FollowUpFailure = { code: 'handler-died', message: "The app's process exited while it was checking this input." }

export interface LoaderDependencies {
  readonly definition: Definition
  readonly home: Home
  readonly backlog: Backlog
  readonly loaded: LoadedFollowUps
  readonly now: () => number
  /** Lets the next owner identify a follow-up whose validation has crashed or hung this process. */
  readonly watch: QueueWatch | undefined
}

export class FollowUpLoader {
  revisitAt = Number.POSITIVE_INFINITY
  readonly #dependencies: LoaderDependencies
  readonly #startedAt: number
  readonly #warnedCommands = new Set<string>()
  readonly #refusedKeys = new Set<string>()
  readonly #refusedCommands = new Set<string>()
  #hasInvalid = false
  #revisitMs = revisitMsMin
  #revisitedAt = Number.NEGATIVE_INFINITY

  constructor(dependencies: LoaderDependencies) {
    this.#dependencies = dependencies
    this.#startedAt = dependencies.now()
  }

  needsRead(now: number): boolean {
    const { loaded } = this.#dependencies
    if (loaded.changing.size >= pageRowsMax) return false
    for (const queue of loaded.queues) if (queue.needsRead(now)) return true
    return this.#needsRevisit(now)
  }

  /** Reads one page for each queue that needs it. No commit may change the follow-ups during the call. */
  async read(now: number): Promise<void> {
    const { loaded, home } = this.#dependencies
    if (this.#needsRevisit(now)) this.#revisit(now)
    const isNew = ({ number }: StoredFollowUp): boolean => loaded.stageOf(number) === undefined
    const reads = loaded.queues
      .filter((queue) => queue.needsRead(now))
      .map(async (queue) => {
        const page = await queue.read(home.followUps, now, isNew)
        await this.#load(page).catch((error: unknown) => {
          // The queue has read past the rows of the page.
          loaded.rewind([queue])
          throw error
        })
      })
    for (const read of await Promise.allSettled(reads)) if (read.status === 'rejected') throw read.reason
  }

  async #load(page: readonly StoredFollowUp[]): Promise<void> {
    const rows = page.some(({ keepsPlace }) => keepsPlace) ? await withKnownPlaceholders(this.#dependencies.home, page) : page
    const validations = rows.map((row) => this.#validate(row))
    for (const [index, row] of rows.entries()) {
      const validation = validations[index] as Validation | Promise<Validation>
      const checked = validation instanceof Promise ? await validation : validation
      if (checked !== null && 'code' in checked) this.#postponeOrFail(row, checked)
      else this.#route(row, checked)
    }
  }

  #validate(row: StoredFollowUp): Validation | Promise<Validation> {
    const { definition, watch } = this.#dependencies
    const { commands, options } = definition
    const command = commands.get(row.command)
    if (row.failure !== undefined || isOutgoingLane(row.lane)) return null
    if (command === undefined)
      return { code: 'command-unknown', message: `The app has no command '${row.command}' any more. Define the command again.` }
    const validate = (): ReturnType<typeof validateAs> => validateAs(command, options, row)
    // After an error that may be transient, the follow-up keeps its place if its key is known from the send.
    const failed = (error: unknown): Validation => (isRefusal(error) || row.key === undefined ? failureOf(error) : null)
    try {
      const hash = messageHashOf(`follow-up ${row.number}`)
      if (watch?.crashedValidation(hash) === true) return crashFailure
      const checked = watch === undefined ? validate() : watch.checking(hash, row.command, validate)
      return checked instanceof Promise ? checked.catch(failed) : checked
    } catch (error) {
      return failed(error)
    }
  }

  /** Queues a follow-up, or moves it to another lane if its command has gained or lost `perform`. */
  #route(row: StoredFollowUp, checked: ValidatedCommand | null): void {
    const { definition, loaded } = this.#dependencies
    const command = definition.commands.get(row.command)
    const lane = command === undefined || row.failure !== undefined || isOutgoingLane(row.lane) ? row.lane : laneOf(command, row.performed)
    if (lane === row.lane && !isForPlaceholder(row)) loaded.enqueue({ row, checked })
    else loaded.replace({ row: { ...row, lane }, checked, isRenumbered: false })
  }

  #postponeOrFail(row: StoredFollowUp, failure: FollowUpFailure): void {
    const { definition, loaded } = this.#dependencies
    const now = this.#dependencies.now()
    // The hour starts no earlier than this owner, so that an outage of all nodes does not use it up.
    const expiresAt = Math.max(row.dueAt, this.#startedAt) + unknownMsMax
    if (now >= expiresAt || failure === crashFailure) return loaded.fail(row, failure)
    this.#hasInvalid = true
    this.#planRevisit(now, Math.max(expiresAt, now + expiryMsMin))
    if (this.#warnedCommands.has(row.command)) return
    this.#warnedCommands.add(row.command)
    const message = `Follow-ups of '${row.command}' are due, and cannot be applied: ${failure.message} They become dead letters after an hour.`
    notify(definition.name, 'warn', message)
  }

  /** Postpones a follow-up that is about to be admitted, and returns true, if its key or its command is at a limit. */
  postponeIfRefused(item: DueFollowUp): boolean {
    const { backlog, loaded, now } = this.#dependencies
    const [key, { command, number }] = [keyOfFollowUp(item), item.row]
    if (this.#refusedKeys.has(key) || backlog.keyRefusal(key, 0) !== null) this.#refusedKeys.add(key)
    else if (this.#refusedCommands.has(command) || backlog.admission.refusalOf(command) !== null) this.#refusedCommands.add(command)
    else return false
    loaded.forget(number)
    this.#planRevisit(now(), Number.POSITIVE_INFINITY)
    return true
  }

  #planRevisit(now: number, latest: number): void {
    if (now - this.#revisitedAt > 2 * revisitMsMax) this.#revisitMs = revisitMsMin
    this.revisitAt = Math.min(this.revisitAt, now + this.#revisitMs, latest)
  }

  #needsRevisit(now: number): boolean {
    const { backlog } = this.#dependencies
    const isTime = this.revisitAt <= now
    // A key that keeps receiving commands from callers may work off its parked commands for a long time without becoming free.
    for (const key of this.#refusedKeys) if (!backlog.isBlocked(key) || (isTime && backlog.keyStateOf(key) === 'due')) return true
    for (const command of this.#refusedCommands) if (backlog.admission.refusalOf(command) === null) return true
    return isTime && this.#hasInvalid
  }

  #revisit(now: number): void {
    this.#dependencies.loaded.rewind()
    this.#refusedKeys.clear()
    this.#refusedCommands.clear()
    this.#hasInvalid = false
    this.revisitAt = Number.POSITIVE_INFINITY
    this.#revisitedAt = now
    this.#revisitMs = Math.min(2 * this.#revisitMs, revisitMsMax)
  }
}
