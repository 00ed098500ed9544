/**
 * What becomes of a message of a log:
 *
 *   a command         goes among what waits, when there is room
 *   its check fails   waits for that to pass, for a while, and its lane behind it
 *   a refused repeat  is done, if home has the same command or its outcome
 *   no command        is done, with a letter to set aside
 *
 * The log has two batches in memory at most: one is applied while the next is gathered.
 * So a caller over HTTP never waits for a backlog of the log.
 */
import type { Definition } from '../../app/definition.ts'
import type { Caller, CommandMessage } from '../../link/contract.ts'
import type { LogEntry, LogMessage } from '../../command-log/contract.ts'
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { type HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { unless } from '../../std/async/timeout.ts'
import type { Checked } from '../admission/validate.ts'
import type { IdLookups } from '../admission/id-lookups.ts'
import { retriesDefault } from '../failures/retry-policy.ts'
import { type Checker, checker, hopeless } from '../command-queue/message-validator.ts'
import { FailedChecks } from '../command-queue/validation-failures.ts'
import { HeldBack } from '../command-queue/deferred-messages.ts'
import { type MessageName, nameOf, type QueueWatch } from '../command-queue/poison-messages.ts'
import type { Waiting } from '../backlog/backlog.ts'
import type { Lanes, Tracked } from './lane-progress.ts'
import { commandOf, letterOf } from './message.ts'

/** Bytes of messages that are held back, past which no more of their lanes is read. */
const pauseBytesMin = 1024 ** 2
/** Between two looks for room that no end of a command has announced, in milliseconds. */
const roomLookMs = 20
/** Least time between two warnings of messages that are no commands, in milliseconds. */
const warnEveryMs = 1_000

export interface IntakeParts {
  readonly definition: Definition
  readonly waiting: Waiting
  readonly lanes: Lanes
  readonly lookups: IdLookups
  readonly watch: QueueWatch | undefined
  /** Whether home forgets no outcome before more of the log is read. */
  readonly keepsOutcomes: () => boolean
  /** Aborts when nothing more is taken. */
  readonly stopped: AbortSignal
}

/** An entry on its way. For the owner it is the caller of its command. */
class Arrival implements Tracked, Caller {
  readonly entry: LogEntry
  readonly serial: number
  isDone = false
  letter: Tracked['letter'] = null
  sent: MessageName | undefined
  readonly #ended: (arrival: Arrival, refusal?: HeadraceError) => void

  constructor(entry: LogEntry, serial: number, ended: (arrival: Arrival, refusal?: HeadraceError) => void) {
    this.entry = entry
    this.serial = serial
    this.#ended = ended
  }

  get message(): LogMessage {
    return this.entry.message as LogMessage
  }

  // As `HeldBack` sees it.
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
    this.#ended(this)
  }

  kept(): void {
    this.#ended(this)
  }

  refused(error: HeadraceError): void {
    // The owner stops or has failed: the position stays in front of it.
    if (!error.retryable) this.#ended(this, error)
  }
}

export class LogIntake {
  readonly #parts: IntakeParts
  readonly #check: Checker
  readonly #checks = new FailedChecks()
  readonly #heldBack: HeldBack<Arrival>
  readonly #room = new Wakeup()
  readonly #commandsMax: number
  /** Messages that were put among what waits or are being looked up, and have not ended. */
  #open = 0
  #openBytes = 0
  /** Of those, invalid messages whose ids are being looked up. Each may become a dead event. */
  #lookingUp = 0
  #whyHeld = ''
  #warnedAt = Number.NEGATIVE_INFINITY

  constructor(parts: IntakeParts) {
    const { definition, watch } = parts
    const { retryBaseMs, retryMaxMs, batchCommandsMax, inFlightMax } = definition.options
    this.#parts = parts
    this.#check = checker(definition, watch, () => false)
    this.#commandsMax = Math.ceil(Math.min(2 * batchCommandsMax, inFlightMax / 2))
    this.#heldBack = new HeldBack({
      retryBaseMs,
      retryMaxMs,
      admit: async (arrival) => void (await this.#admit(arrival)),
      probe: ({ entry }) => this.#probe(entry.message),
    })
  }

  /** Lanes of which no more is to be read for now. Until then, what comes behind a message tells whether its check fails for all. */
  get paused(): ReadonlySet<string> | undefined {
    return this.#heldBack.bytes > pauseBytesMin ? this.#heldBack.keys : undefined
  }

  /** Why some or all commands wait in the log though it can be read; null when none does. */
  get trouble(): string | null {
    return this.#obstacle ?? (this.#heldBack.bytes > 0 ? this.#whyHeld : null)
  }

  /** Resolves when each entry waits, is done, or is held back; or when nothing more is taken. */
  async take(entries: readonly LogEntry[]): Promise<void> {
    const { lanes, stopped, definition } = this.#parts
    const { memoryBytesMax } = definition.options
    for (const entry of entries) {
      // The first positions of a topic go into one commit: a partition without one would be taken for a new one.
      const needsRoom = entry.message !== null
      while (needsRoom && !stopped.aborted && (!this.#hasRoom() || this.#heldBack.bytes > memoryBytesMax)) await this.#rest()
      if (stopped.aborted) return
      const arrival = new Arrival(entry, ++lanes.serial, this.#ended)
      lanes.add(arrival)
      if (this.#heldBack.follows(arrival)) continue
      const admitting = this.#admit(arrival)?.catch(() => detach(this.#heldBack.hold(arrival, stopped)))
      if (admitting !== undefined) await unless(admitting, stopped)
    }
  }

  /** Why nothing is taken though memory has room: what refuses callers, too. Letters leave half of their limit to events. */
  get #obstacle(): string | null {
    const { waiting, lanes, keepsOutcomes } = this.#parts
    const { load } = waiting
    const setAside = load.deadEvents + lanes.letters
    if (setAside * 2 >= load.deadEventsMax)
      return `${setAside} messages and events are among the dead events, which is half of deadEventsMax. Redrive or drop some (headrace dlq ls --events).`
    if (load.dead >= load.deadLettersMax)
      return `There are ${load.dead} dead letters, which reaches deadLettersMax. Redrive or drop some (headrace dlq ls).`
    // Outcomes that are kept until the log is read would never make room for that.
    const refusal = load.refusal(0, keepsOutcomes() ? Number.POSITIVE_INFINITY : undefined)
    return refusal?.code === 'queue-full' ? refusal.message : null
  }

  #hasRoom(): boolean {
    const { waiting, lanes, definition } = this.#parts
    const fits =
      this.#open + lanes.letters < this.#commandsMax && (this.#openBytes + lanes.letterBytes) * 2 < definition.options.memoryBytesMax
    const mayBeSetAside = waiting.load.deadEvents + lanes.letters + this.#lookingUp
    return fits && mayBeSetAside * 2 < waiting.load.deadEventsMax && waiting.room > 0 && this.#obstacle === null
  }

  #rest(): Promise<void> {
    return this.#room.wait({ signal: this.#parts.stopped, ms: roomLookMs })
  }

  /** A promise only when it takes time. Rejects when the message is to be tried again. */
  #admit(arrival: Arrival): Promise<void> | null {
    const { message } = arrival.entry
    if (message === null) return this.#done(arrival)
    let command: CommandMessage | null = null
    try {
      const known = commandOf(message, this.#parts.definition.options)
      command = known
      const checked = this.#check(message, known)
      if (!(checked instanceof Promise)) return this.#deliver(arrival, known, checked)
      return checked.then(
        async (late) => void (await this.#deliver(arrival, known, late)),
        async (error: unknown) => void (await this.#refuse(arrival, known, error)),
      )
    } catch (error) {
      return this.#refuse(arrival, command, error)
    }
  }

  async #probe(message: LogMessage | null): Promise<void> {
    if (message === null) return
    try {
      const command = commandOf(message, this.#parts.definition.options)
      await this.#check(message, command)
      this.#checks.passed(command.command, message.id)
    } catch {
      // That says nothing of the others.
    }
  }

  #deliver(arrival: Arrival, command: CommandMessage, checked: Checked): Promise<void> | null {
    const { waiting, watch, stopped } = this.#parts
    const { id, body } = arrival.message
    this.#checks.passed(command.command, id)
    if (stopped.aborted) return null
    // Callers over HTTP may have taken the room during the check. A command in memory must not pass those that went to home.
    if (waiting.room === 0 || this.#open >= this.#commandsMax) return this.#deliverLater(arrival, command, checked)
    this.#open += 1
    this.#openBytes += body?.length ?? 0
    if (watch !== undefined) arrival.sent = nameOf(id)
    const suspect = arrival.sent !== undefined && watch?.isSuspect(arrival.sent) === true
    waiting.deliver(checked, suspect ? { ...command, suspect } : command, arrival)
    return null
  }

  async #deliverLater(arrival: Arrival, command: CommandMessage, checked: Checked): Promise<void> {
    while (!this.#parts.stopped.aborted && !this.#hasRoom()) await this.#rest()
    await this.#deliver(arrival, command, checked)
  }

  #refuse(arrival: Arrival, command: CommandMessage | null, error: unknown): Promise<void> | null {
    const why = headraceErrorOf(error, 'message-invalid')
    const { id, place } = arrival.message
    if (command !== null && !hopeless.includes(why.code)) {
      this.#whyHeld = `Command '${command.command}' at ${place} cannot be checked and stays queued: ${why.message}`
      if (!this.#checks.areFailing) this.#warn(this.#whyHeld, why)
      const retries = this.#parts.definition.commands.get(command.command)?.options.retries ?? retriesDefault
      if (this.#checks.failed(command.command, id, performance.now()) <= retries) return Promise.reject(why)
    }
    this.#checks.forget(id)
    if (command === null) return this.#done(arrival, why)
    // The messages behind it go on meanwhile, so that many invalid ones share a lookup.
    detach(this.#setAsideUnlessRepeat(arrival, command, why))
    return null
  }

  /** The message takes the room of a command during the lookup. Never rejects. */
  async #setAsideUnlessRepeat(arrival: Arrival, command: CommandMessage, why: HeadraceError): Promise<void> {
    this.#open += 1
    this.#openBytes += arrival.body.length
    this.#lookingUp += 1
    const isRepeat = await this.#parts.lookups.isInHome(command)
    this.#lookingUp -= 1
    if (!this.#parts.stopped.aborted) this.#ended(arrival, isRepeat ? undefined : why)
  }

  readonly #ended = (arrival: Arrival, refusal?: HeadraceError): void => {
    this.#open -= 1
    this.#openBytes -= arrival.body.length
    this.#room.wake()
    this.#done(arrival, refusal)
  }

  #done(arrival: Arrival, refusal?: HeadraceError): null {
    const { waiting, lanes, definition } = this.#parts
    const letter = refusal === undefined ? null : letterOf(arrival.message, refusal, definition.options)
    lanes.finish(arrival, letter)
    if (letter !== null && performance.now() - this.#warnedAt >= warnEveryMs)
      this.#warn(
        `A message is not a valid command and is moved to the dead events (headrace dlq ls --events). ${letter.refusal.message}`,
        letter.refusal,
      )
    waiting.wake()
    return null
  }

  #warn(message: string, { code }: { readonly code: string }): void {
    this.#warnedAt = performance.now()
    tell('headrace:notice', () => ({ app: this.#parts.definition.name, level: 'warn', message, details: { code } }))
  }
}
