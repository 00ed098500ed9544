/**
 * Handles each message that is read from a command log:
 *
 * - A message of another partition of the app is skipped.
 * - A valid command is added to the backlog when there is capacity.
 * - If validation fails for a transient reason, it is retried for a limited time. Later messages of the same lane wait
 *   behind the message.
 * - A refused command is skipped as a duplicate if home already has the same command or its outcome.
 * - Any other message that is not a valid command becomes a dead event, and reading continues.
 *
 * At most two batches of log messages are in memory: one batch is applied while the next is collected. So an HTTP
 * caller never waits behind a large backlog in the log.
 */
import type { Definition } from '../../app/definition.ts'
import type { Caller, CommandMessage } from '../../link/contract.ts'
import type { LogEntry, LogMessage } from '../../components/log/contract.ts'
import { detach } from '../../std/async/detach.ts'
import { notify } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { withAbort } from '../../std/async/timeout.ts'
import type { ValidatedCommand } from '../admission/validate.ts'
import type { IdLookups } from '../admission/id-lookups.ts'
import { retriesDefault } from '../failures/retry-policy.ts'
import { type MessageValidator, createMessageValidator, permanentErrorCodes } from '../command-queue/message-validator.ts'
import { ValidationFailures } from '../command-queue/validation-failures.ts'
import { DeferredMessages } from '../command-queue/deferred-messages.ts'
import { type MessageHash, messageHashOf, type QueueWatch } from '../command-queue/poison-messages.ts'
import type { Backlog } from '../backlog/backlog.ts'
import type { LaneProgress, TrackedEntry } from './lane-progress.ts'
import { commandOf, deadEventOf } from './message.ts'
import type { PartitionShare } from './partition-share.ts'

const pauseBytesMin = 1024 ** 2
/** Polling is needed because capacity is not only freed when a command from the log finishes. */
const capacityPollMs = 20
const warnEveryMs = 1_000

export interface MessageHandlerDependencies {
  readonly definition: Definition
  readonly backlog: Backlog
  readonly lanes: LaneProgress
  /** Null if the app has no partitions. */
  readonly share: PartitionShare | null
  readonly lookups: IdLookups
  readonly watch: QueueWatch | undefined
  /** Returns true if the expiry of outcomes is suspended until more of the command log has been read. */
  readonly retainsOutcomes: () => boolean
  readonly stopped: AbortSignal
}

/** An entry also acts as the `Caller` of its command, and so receives the owner's reply. */
class IncomingEntry implements TrackedEntry, Caller {
  readonly entry: LogEntry
  readonly serial: number
  isDone = false
  deadEvent: TrackedEntry['deadEvent'] = null
  sent: MessageHash | undefined
  readonly #onFinished: (incoming: IncomingEntry, refusal?: HeadraceError) => void

  constructor(entry: LogEntry, serial: number, onFinished: (incoming: IncomingEntry, refusal?: HeadraceError) => void) {
    this.entry = entry
    this.serial = serial
    this.#onFinished = onFinished
  }

  get message(): LogMessage {
    return this.entry.message as LogMessage
  }

  // `DeferredMessages` reads these properties. The lane serves as the key by which it keeps messages in order.
  get key(): string {
    return this.entry.lane
  }
  get headers(): LogMessage['headers'] {
    return this.entry.message?.headers ?? {}
  }
  get body(): { readonly length: number } {
    return this.entry.message?.body ?? ''
  }

  settled(): void {
    this.#onFinished(this)
  }

  kept(): void {
    this.#onFinished(this)
  }

  refused(error: HeadraceError): void {
    // A retryable error means that the owner is stopping or has failed. The entry stays unfinished, so it is not passed.
    if (!error.retryable) this.#onFinished(this, error)
  }
}

export class LogMessageHandler {
  readonly #dependencies: MessageHandlerDependencies
  readonly #check: MessageValidator
  readonly #checks = new ValidationFailures()
  readonly #heldBack: DeferredMessages<IncomingEntry>
  readonly #capacityFreed = new Wakeup()
  readonly #commandsMax: number
  /** The number of unfinished messages that are in the backlog or whose ids are being looked up. */
  #inFlight = 0
  #inFlightBytes = 0
  /** The number of in-flight messages that are invalid and whose ids are being looked up. Each may become a dead event. */
  #lookupsInFlight = 0
  #heldBackReason = ''
  #warnedAt = Number.NEGATIVE_INFINITY

  constructor(dependencies: MessageHandlerDependencies) {
    const { definition, watch } = dependencies
    const { retryBaseMs, retryMaxMs, batchCommandsMax, inFlightMax } = definition.options
    this.#dependencies = dependencies
    this.#check = createMessageValidator(definition, watch, () => false)
    this.#commandsMax = Math.ceil(Math.min(2 * batchCommandsMax, inFlightMax / 2))
    this.#heldBack = new DeferredMessages({
      retryBaseMs,
      retryMaxMs,
      admit: async (incoming) => void (await this.#admit(incoming)),
      probe: ({ entry }) => this.#probe(entry.message),
    })
  }

  /**
   * The lanes that must not be read for now: those with deferred messages, once all such messages exceed
   * `pauseBytesMin`. Below that limit reading continues, because later messages show whether validation fails for all
   * messages or only for one.
   */
  get paused(): ReadonlySet<string> | undefined {
    return this.#heldBack.bytes > pauseBytesMin ? this.#heldBack.keys : undefined
  }

  /** The reason why some or all commands are stuck in the log although the log is readable. Null if no command is stuck. */
  get problem(): string | null {
    return this.#blockedReason ?? (this.#heldBack.bytes > 0 ? this.#heldBackReason : null)
  }

  /** Resolves when every entry is in the backlog, needs no further work or is deferred. Also resolves at a stop. */
  async take(entries: readonly LogEntry[]): Promise<void> {
    const { lanes, share, stopped, definition } = this.#dependencies
    const { memoryBytesMax } = definition.options
    for (const entry of entries) {
      // An entry without a message, such as the end of a transaction, is skipped together with the messages before it.
      if (share !== null && (entry.message === null ? lanes.isSkipping(entry.lane) : !share.includes(entry.message, entry))) {
        lanes.skip(entry)
        continue
      }
      // An entry without a message only advances the read position, and never waits for capacity. The initial read
      // positions of a topic must go into one commit, because a partition without a stored position would be mistaken
      // for a new partition.
      const needsCapacity = entry.message !== null
      while (needsCapacity && !stopped.aborted && (!this.#hasCapacity() || this.#heldBack.bytes > memoryBytesMax))
        await this.#waitForCapacity()
      if (stopped.aborted) return
      const incoming = new IncomingEntry(entry, ++lanes.serial, this.#onFinished)
      lanes.add(incoming)
      if (this.#heldBack.appendIfKeyDeferred(incoming)) continue
      const admitting = this.#admit(incoming)?.catch(() => detach(this.#heldBack.defer(incoming, stopped)))
      if (admitting !== undefined) await withAbort(admitting, stopped)
    }
  }

  /**
   * Describes the limit that stops the reading although memory has capacity, if one is reached. Commands from other
   * sources are also refused at these limits. Invalid messages may use only half of `deadEventsMax`, which leaves the
   * other half for the app's events.
   */
  get #blockedReason(): string | null {
    const { backlog, lanes, retainsOutcomes } = this.#dependencies
    const { admission } = backlog
    const setAside = admission.deadEvents + lanes.deadEvents
    if (setAside * 2 >= admission.deadEventsMax)
      return `${setAside} messages and events are among the dead events, which is half of deadEventsMax. Redrive or drop some (headrace dlq ls --events).`
    if (admission.deadLetters >= admission.deadLettersMax)
      return `There are ${admission.deadLetters} dead letters, which reaches deadLettersMax. Redrive or drop some (headrace dlq ls).`
    // Ignore the limit on outcomes if they cannot expire until more of the log is read. Otherwise the reading would wait forever.
    const refusal = admission.refusal(0, retainsOutcomes() ? Number.POSITIVE_INFINITY : undefined)
    return refusal?.code === 'queue-full' ? refusal.message : null
  }

  #hasCapacity(): boolean {
    const { backlog, lanes, definition } = this.#dependencies
    const fits =
      this.#inFlight + lanes.deadEvents < this.#commandsMax &&
      (this.#inFlightBytes + lanes.deadEventBytes) * 2 < definition.options.memoryBytesMax
    const mayBeSetAside = backlog.admission.deadEvents + lanes.deadEvents + this.#lookupsInFlight
    return fits && mayBeSetAside * 2 < backlog.admission.deadEventsMax && backlog.freeCapacity > 0 && this.#blockedReason === null
  }

  #waitForCapacity(): Promise<void> {
    return this.#capacityFreed.wait({ signal: this.#dependencies.stopped, ms: capacityPollMs })
  }

  /**
   * Adds the entry's command to the backlog, or refuses it. Returns null if that completed synchronously, and otherwise
   * a promise that rejects if the entry must be retried.
   */
  #admit(incoming: IncomingEntry): Promise<void> | null {
    const { message } = incoming.entry
    if (message === null) return this.#finish(incoming)
    let command: CommandMessage | null = null
    try {
      const parsed = commandOf(message, this.#dependencies.definition.options)
      command = parsed
      const checked = this.#check(message, parsed)
      if (!(checked instanceof Promise)) return this.#deliver(incoming, parsed, checked)
      return checked.then(
        async (asyncChecked) => void (await this.#deliver(incoming, parsed, asyncChecked)),
        async (error: unknown) => void (await this.#refuse(incoming, parsed, error)),
      )
    } catch (error) {
      return this.#refuse(incoming, command, error)
    }
  }

  async #probe(message: LogMessage | null): Promise<void> {
    if (message === null) return
    try {
      const command = commandOf(message, this.#dependencies.definition.options)
      await this.#check(message, command)
      this.#checks.recordSuccess(command.command, message.id)
    } catch {
      // This message only tests whether validation works, and its failure says nothing about the other messages.
    }
  }

  #deliver(incoming: IncomingEntry, command: CommandMessage, checked: ValidatedCommand): Promise<void> | null {
    const { backlog, watch, stopped } = this.#dependencies
    const { id, body } = incoming.message
    this.#checks.recordSuccess(command.command, id)
    if (stopped.aborted) return null
    // HTTP callers may have filled the in-memory backlog while this command was being validated. Wait for capacity, because a
    // command in memory must not overtake commands that were spilled to home.
    if (backlog.freeCapacity === 0 || this.#inFlight >= this.#commandsMax) return this.#deliverLater(incoming, command, checked)
    this.#inFlight += 1
    this.#inFlightBytes += body?.length ?? 0
    if (watch !== undefined) incoming.sent = messageHashOf(id)
    const suspect = incoming.sent !== undefined && watch?.isSuspect(incoming.sent) === true
    backlog.deliver(checked, suspect ? { ...command, suspect } : command, incoming)
    return null
  }

  async #deliverLater(incoming: IncomingEntry, command: CommandMessage, checked: ValidatedCommand): Promise<void> {
    while (!this.#dependencies.stopped.aborted && !this.#hasCapacity()) await this.#waitForCapacity()
    await this.#deliver(incoming, command, checked)
  }

  #refuse(incoming: IncomingEntry, command: CommandMessage | null, error: unknown): Promise<void> | null {
    // A validation can outlast the owner. The message then stays unfinished, and the next owner reads it again.
    if (this.#dependencies.stopped.aborted) return null
    const reason = headraceErrorOf(error, 'message-invalid')
    const { id, place } = incoming.message
    if (command !== null && !permanentErrorCodes.includes(reason.code)) {
      this.#heldBackReason = `Command '${command.command}' at ${place} cannot be checked and stays queued: ${reason.message}`
      if (!this.#checks.hasFailures) this.#warn(this.#heldBackReason, reason)
      const retries = this.#dependencies.definition.commands.get(command.command)?.options.retries ?? retriesDefault
      if (this.#checks.recordFailure(command.command, id, performance.now()) <= retries) return Promise.reject(reason)
    }
    this.#checks.remove(id)
    if (command === null) return this.#finish(incoming, reason)
    // Later messages proceed during the lookup, so that many invalid messages can share one lookup.
    detach(this.#setAsideUnlessRepeat(incoming, command, reason))
    return null
  }

  /** The message counts as an in-flight command while home is being checked. Never rejects. */
  async #setAsideUnlessRepeat(incoming: IncomingEntry, command: CommandMessage, reason: HeadraceError): Promise<void> {
    this.#inFlight += 1
    this.#inFlightBytes += incoming.body.length
    this.#lookupsInFlight += 1
    const isRepeat = await this.#dependencies.lookups.isInHome(command)
    this.#lookupsInFlight -= 1
    if (!this.#dependencies.stopped.aborted) this.#onFinished(incoming, isRepeat ? undefined : reason)
  }

  readonly #onFinished = (incoming: IncomingEntry, refusal?: HeadraceError): void => {
    this.#inFlight -= 1
    this.#inFlightBytes -= incoming.body.length
    this.#capacityFreed.wake()
    this.#finish(incoming, refusal)
  }

  #finish(incoming: IncomingEntry, refusal?: HeadraceError): null {
    const { backlog, lanes, definition } = this.#dependencies
    const deadEvent = refusal === undefined ? null : deadEventOf(incoming.message, refusal, definition.options)
    lanes.finish(incoming, deadEvent)
    if (deadEvent !== null && performance.now() - this.#warnedAt >= warnEveryMs)
      this.#warn(
        `A message is not a valid command and is moved to the dead events (headrace dlq ls --events). ${deadEvent.refusal.message}`,
        deadEvent.refusal,
      )
    backlog.wake()
    return null
  }

  #warn(message: string, { code }: { readonly code: string }): void {
    this.#warnedAt = performance.now()
    notify(this.#dependencies.definition.name, 'warn', message, { code })
  }
}
