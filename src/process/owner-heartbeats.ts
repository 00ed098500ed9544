/**
 * Records the owner process's activity in two heartbeat files: one for the batch that it applies, and one for the
 * messages that it validates. After a crash, the next owner uses the last heartbeats to determine which commands may
 * have caused the crash.
 *
 * App code can also run outside any call from Headrace, such as after an `await` in a schema, or in a timer. So a
 * heartbeat deadline always applies, although it is long while the process is idle. After a crash, the next owner also
 * tracks the validation of resent messages across `await` (see `AsyncTracker`). A *step* of a validation is the code
 * after one `await`.
 */
import { promiseHooks } from 'node:v8'
import type { Definition } from '../app/definition.ts'
import type { BatchObserver, Caller } from '../link/contract.ts'
import { type ValidationTracker, trackValidation, type PreviousOwnerMessages } from '../link/input-validation-tracker.ts'
import type { QueueWatch } from '../owner/command-queue/poison-messages.ts'
import type { PreviousCrash } from '../owner/failures/suspect-groups.ts'
import type { ExitInfo } from './child-supervisor.ts'
import { phases, type MessageRef, HeartbeatWriter } from './heartbeat-file.ts'

/** Added to the longest handler timeout, because a commit blocks the event loop for as long as the disk needs. */
const blockedMsMax = 60_000
/** Consecutive validations share one heartbeat within this time, which is less than the supervisor's grace period. */
const heartbeatSharedMs = 20
/**
 * A tracked step may exceed the longest handler timeout by this margin, which covers the owner's own work directly
 * after the step.
 */
const stepSlackMs = 5_000
const crashCausesMax = 1_000

export interface PreviousMessageRefs {
  /** The messages of the previous owner's batch, if they are suspects. */
  readonly inBatch: readonly MessageRef[]
  /** Names all commands of the previous owner's batch, by message and by position, even if they are not suspects. */
  readonly interrupted: readonly string[]
  readonly checked: readonly MessageRef[]
  /**
   * The messages whose validation has crashed any owner process of this node. The list is carried across restarts,
   * because the next owner may crash on another message before it has refused these messages.
   */
  readonly guilty: readonly MessageRef[]
  /** True if the previous owner was not killed externally, so that a step of a validation may have crashed it. */
  readonly endedItself: boolean
}

interface AsyncStepListener {
  /** Called when the validation of a message resumes after an `await`. */
  onEnter(sent: MessageRef): void
  onLeave(): void
}

/**
 * Tracks validations across `await`, so that an input is identified even if its validation crashes the process
 * asynchronously. This adds a small cost to every promise in the process, and two heartbeats to every step. So it is
 * enabled only after a crash, while the calls that may have caused the crash are being resent.
 */
class AsyncTracker {
  /** The message whose validation is currently running. Any promise created during that time is attributed to this message. */
  current: MessageRef | null = null
  readonly stop: () => void

  constructor(listener: AsyncStepListener) {
    const messageByPromise = new WeakMap<Promise<unknown>, MessageRef>()
    this.stop = promiseHooks.createHook({
      init: (promise) => {
        if (this.current !== null) messageByPromise.set(promise, this.current)
      },
      before: (promise) => {
        this.current = messageByPromise.get(promise) ?? null
        if (this.current !== null) listener.onEnter(this.current)
      },
      after: (promise) => {
        this.current = null
        if (messageByPromise.has(promise)) listener.onLeave()
      },
    }) as () => void
  }
}

export class OwnerHeartbeats implements BatchObserver, ValidationTracker {
  readonly queue: QueueWatch
  readonly #batchHeartbeat: HeartbeatWriter
  readonly #validationHeartbeat: HeartbeatWriter
  readonly #validationMs: number
  readonly #blockedMs: number
  /** The timeouts that exceed `#validationMs`, by command name. */
  readonly #longerTimeouts = new Map<string, number>()
  /** The time and the timeout of the last validation heartbeat. */
  #heartbeatAt = 0
  #heartbeatTimeoutMs = 0
  #asyncTracker: AsyncTracker | null = null
  #lastTickAt = performance.now()
  #firstTickAt: number | null = null
  #flush: () => void = () => {}

  constructor(
    files: { readonly batchHeartbeatFile: string; readonly validationHeartbeatFile: string },
    { options, commands }: Definition,
    past: PreviousMessageRefs | undefined,
  ) {
    this.#batchHeartbeat = new HeartbeatWriter(files.batchHeartbeatFile)
    this.#validationHeartbeat = new HeartbeatWriter(files.validationHeartbeatFile)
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
    // A validation can loop on `await` forever and starve the event loop. The heartbeats then stop, and the last one
    // names the culprit.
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

  /** From the first tick or validation on, the supervisor kills the process if its event loop stays blocked. */
  tick(): void {
    this.#lastTickAt = performance.now()
    this.#firstTickAt ??= this.#lastTickAt
    // By now, all messages that the previous owner was processing have been resent.
    if (this.#lastTickAt - this.#firstTickAt > this.#blockedMs) {
      this.#asyncTracker?.stop()
      this.#asyncTracker = null
    }
    this.validationEnded()
  }

  /** Sets the function that sends pending replies immediately. It is called before and after each batch. */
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

  /** Sends the outcomes before the next inputs are validated, so that the edge can respond to its callers while the owner validates. */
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

/** `before` is what the owner that just exited had learned about its own predecessor. */
export function previousOwnerOf(
  { killed, heartbeats: [batch, check] }: ExitInfo,
  before?: PreviousMessageRefs,
): PreviousCrash & { readonly sent: PreviousMessageRefs } {
  const checked = check !== undefined && check.phase !== phases.idle ? check.sent : []
  // If the owner was validating a message when it crashed, its batch was only waiting and did not cause the crash.
  const applied =
    checked.length === 0 && batch !== undefined && batch.phase !== phases.idle && batch.phase !== phases.persisting ? batch : null
  // If only one message was being validated, that message caused the crash, unless the process was killed externally.
  const guilty = [...(before?.guilty ?? []), ...(checked.length === 1 && !killed ? checked : [])].slice(-crashCausesMax)
  const interrupted = applied === null ? [] : [...applied.sent.map(nameOf), ...applied.positions.map(String)]
  // A kill from outside is rarely the fault of a command. A command that exhausts the memory is interrupted again.
  const earlier = new Set(before?.interrupted)
  const isSuspect = !killed || interrupted.some((name) => earlier.has(name))
  const { sent = [], positions = [] } = (isSuspect ? applied : null) ?? {}
  return {
    killed: killed || checked.length > 0,
    suspects: positions,
    suspectCount: Math.max(sent.length, positions.length),
    sent: { inBatch: sent, interrupted, checked, guilty, endedItself: !killed },
  }
}

const nameOf = ([client, number]: MessageRef): string => `${client}/${number}`

/** Recognizes resent messages that the previous owner was processing when it terminated. */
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
