/**
 * What the owner's process says of itself, in two files: the batch that it
 * applies, and the messages that it checks. From what an owner said last, the
 * next one knows who may have ended it.
 *
 * Code of the app also runs where nobody has called it: after an `await` of a
 * schema, or in a timer. So the process always owes a sign, if a late one,
 * and the next one follows the checks of what is sent again (`async-tracker.ts`).
 */
import type { Definition } from '../app/definition.ts'
import type { BatchObserver, Caller, PreviousOwner } from '../link/contract.ts'
import { type ValidationTracker, trackValidation, type PreviousOwnerMessages } from '../link/validation-tracker.ts'
import type { QueueWatch } from '../owner/command-queue/poison-messages.ts'
import type { ExitInfo } from './child-supervisor.ts'
import { AsyncTracker } from './async-tracker.ts'
import { phases, type MessageRef, HeartbeatWriter } from './heartbeat-file.ts'

/** How long the event loop may stand, beyond the time of the longest handler, in milliseconds: a commit holds it for as long as the disk needs. */
const blockedMsMax = 60_000
/** Checks that follow each other share a sign for so long, in milliseconds: less than a sign may be late. */
const heartbeatSharedMs = 20
/** How much longer than the longest handler a step of a check that is followed may take, in milliseconds: work of the owner follows it. */
const stepSlackMs = 5_000
/** Messages that are remembered for having ended a process. */
const crashCausesMax = 1_000

export interface PreviousMessageRefs {
  readonly inBatch: readonly MessageRef[]
  readonly checked: readonly MessageRef[]
  /** Those whose check has ended any owner of this node: the next one may end by another before it has refused them. */
  readonly guilty: readonly MessageRef[]
  /** The last owner was not killed from outside: a check may have ended it after an `await`. */
  readonly endedItself: boolean
}

export class OwnerActivity implements BatchObserver, ValidationTracker {
  readonly queue: QueueWatch
  readonly #batchHeartbeat: HeartbeatWriter
  readonly #validationHeartbeat: HeartbeatWriter
  readonly #validationMs: number
  readonly #blockedMs: number
  /** The commands that have more time than `#validationMs`. */
  readonly #longerTimeouts = new Map<string, number>()
  /** When the last sign of a check was given, and the time that it has. */
  #heartbeatAt = 0
  #heartbeatTimeoutMs = 0
  #asyncTracker: AsyncTracker | null = null
  #lastTickAt = performance.now()
  #firstTickAt: number | null = null
  #flush: () => void = () => {}

  constructor(
    files: { readonly batchSigns: string; readonly checkSigns: string },
    { options, commands }: Definition,
    past: PreviousMessageRefs | undefined,
  ) {
    this.#batchHeartbeat = new HeartbeatWriter(files.batchSigns)
    this.#validationHeartbeat = new HeartbeatWriter(files.checkSigns)
    this.#validationMs = options.handlerTimeoutMs
    for (const [name, command] of commands) {
      const { timeoutMs = 0 } = command.options
      if (timeoutMs > this.#validationMs) this.#longerTimeouts.set(name, timeoutMs)
    }
    const longestMs = Math.max(this.#validationMs, ...this.#longerTimeouts.values())
    this.#blockedMs = blockedMsMax + longestMs
    if (past?.endedItself === true) this.#startAsyncTracking(longestMs + stepSlackMs)
    const guilty = new Set(past?.guilty.map(nameOf))
    const suspects = new Set(past?.inBatch.map(nameOf))
    this.queue = {
      checking: ([client, number], command, check) =>
        trackValidation(this, client, [number], () => {
          this.nextInput(command)
          return check()
        }),
      crashedValidation: (sent) => guilty.has(nameOf(sent)),
      isSuspect: (sent) => suspects.size > 0 && suspects.delete(nameOf(sent)),
    }
  }

  #startAsyncTracking(stepMs: number): void {
    // A check may await for ever without a turn of the event loop: then the sign with its name is the last.
    let isBlocked = false
    const shouldSendHeartbeat = (): boolean => !isBlocked || performance.now() - this.#lastTickAt <= stepMs
    this.#asyncTracker = new AsyncTracker({
      onEnter: (sent) => {
        if (shouldSendHeartbeat()) this.#validationHeartbeat.begin(stepMs, [sent], [])
      },
      onLeave: () => {
        isBlocked = performance.now() - this.#lastTickAt > stepMs
        if (!isBlocked) this.validationEnded()
      },
    })
  }

  get tracksAsync(): boolean {
    return this.#asyncTracker !== null
  }

  /** The event loop turns. From the first call on, or the first check, the process is ended when it does not. */
  tick(): void {
    this.#lastTickAt = performance.now()
    this.#firstTickAt ??= this.#lastTickAt
    // By then everything has come again that the last owner had.
    if (this.#lastTickAt - this.#firstTickAt > this.#blockedMs) {
      this.#asyncTracker?.stop()
      this.#asyncTracker = null
    }
    this.validationEnded()
  }

  /** Sends answers that must not wait: before a batch, and after it. */
  setFlush(flush: () => void): void {
    this.#flush = flush
  }

  batchStarted(callers: readonly Caller[], positions: readonly number[], ms: number): void {
    this.#flush()
    const sent: MessageRef[] = []
    for (const caller of callers) if (caller.sent !== undefined) sent.push(caller.sent)
    this.#batchHeartbeat.begin(ms, sent, positions)
  }

  heartbeat(ms: number): void {
    this.#batchHeartbeat.update(phases.busy, ms)
  }

  commitStarted(): void {
    this.#batchHeartbeat.update(phases.committing)
  }

  persistStarted(): void {
    this.#batchHeartbeat.update(phases.persisting)
  }

  /** Outcomes leave before the next inputs are checked: meanwhile the edge answers its callers. */
  batchEnded(): void {
    this.#flush()
    this.#batchHeartbeat.update(phases.idle)
  }

  validationStarted(client: number, numbers: readonly number[]): void {
    this.#validationHeartbeat.begin(
      this.#validationMs,
      numbers.map((number) => [client, number]),
      [],
    )
    this.#heartbeatAt = performance.now()
    this.#heartbeatTimeoutMs = this.#validationMs
    if (this.#asyncTracker !== null) this.#asyncTracker.current = numbers.length === 1 ? [client, numbers[0] as number] : null
  }

  nextInput(command: string | null): void {
    const ms = (command !== null && this.#longerTimeouts.size > 0 ? this.#longerTimeouts.get(command) : undefined) ?? this.#validationMs
    const now = performance.now()
    if (ms <= this.#heartbeatTimeoutMs && now - this.#heartbeatAt < heartbeatSharedMs) return
    this.#heartbeatAt = now
    this.#heartbeatTimeoutMs = ms
    this.#validationHeartbeat.update(phases.busy, ms)
  }

  validationEnded(): void {
    this.#validationHeartbeat.update(phases.idle, this.#blockedMs)
    if (this.#asyncTracker !== null) this.#asyncTracker.current = null
  }
}

/** What the next owner is told of the last one. `before` is what that one was told. */
export function previousOwnerOf(
  { killed, heartbeats: [batch, check] }: ExitInfo,
  before?: PreviousMessageRefs,
): PreviousOwner & { readonly sent: PreviousMessageRefs } {
  const checked = check !== undefined && check.phase !== phases.idle ? check.sent : []
  // While a check has the thread, the batch only waits.
  const applied =
    checked.length === 0 && batch !== undefined && batch.phase !== phases.idle && batch.phase !== phases.persisting ? batch : null
  // One that was checked alone has ended its process, unless somebody else did.
  const guilty = [...(before?.guilty ?? []), ...(checked.length === 1 && !killed ? checked : [])].slice(-crashCausesMax)
  return {
    killed: killed || checked.length > 0,
    suspects: applied?.positions ?? [],
    sent: { inBatch: applied?.sent ?? [], checked, guilty, endedItself: !killed },
  }
}

const nameOf = ([client, number]: MessageRef): string => `${client}/${number}`

/** Tells the messages that were under way when they are sent again. */
export function previousOwnerMessages({ sent: past }: { readonly sent: PreviousMessageRefs }): PreviousOwnerMessages {
  const suspects = new Set(past.inBatch.map(nameOf))
  const inValidation = new Set(past.checked.map(nameOf))
  const guilty = new Set(past.guilty.map(nameOf))
  return {
    verdict: (client, number) => {
      if (suspects.size + inValidation.size + guilty.size === 0) return null
      const sent = nameOf([client, number])
      const wasChecked = inValidation.delete(sent)
      if (guilty.delete(sent)) return 'guilty'
      if (wasChecked) return 'doubted'
      return suspects.delete(sent) ? 'suspect' : null
    },
  }
}
