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
import type { BatchWatch, Caller, PastOwner } from '../link/contract.ts'
import { type CheckWatch, checking, type PastMessages } from '../link/validation-tracker.ts'
import type { QueueWatch } from '../owner/command-queue/poison-messages.ts'
import type { Ended } from './child-supervisor.ts'
import { Follower } from './async-tracker.ts'
import { phases, type Sent, SignWriter } from './heartbeat-file.ts'

/** How long the event loop may stand, beyond the time of the longest handler, in milliseconds: a commit holds it for as long as the disk needs. */
const standMsMax = 60_000
/** Checks that follow each other share a sign for so long, in milliseconds: less than a sign may be late. */
const signSharedMs = 20
/** How much longer than the longest handler a step of a check that is followed may take, in milliseconds: work of the owner follows it. */
const stepSlackMs = 5_000
/** Messages that are remembered for having ended a process. */
const guiltyMax = 1_000

export interface PastSent {
  readonly inBatch: readonly Sent[]
  readonly checked: readonly Sent[]
  /** Those whose check has ended any owner of this node: the next one may end by another before it has refused them. */
  readonly guilty: readonly Sent[]
  /** The last owner was not killed from outside: a check may have ended it after an `await`. */
  readonly endedItself: boolean
}

export class OwnerWatch implements BatchWatch, CheckWatch {
  readonly queue: QueueWatch
  readonly #batch: SignWriter
  readonly #check: SignWriter
  readonly #checkMs: number
  readonly #standMs: number
  /** The commands that have more time than `#checkMs`. */
  readonly #longer = new Map<string, number>()
  /** When the last sign of a check was given, and the time that it has. */
  #signedAt = 0
  #signedMs = 0
  #follower: Follower | null = null
  #turnedAt = performance.now()
  #firstTurnAt: number | null = null
  #flush: () => void = () => {}

  constructor(
    files: { readonly batchSigns: string; readonly checkSigns: string },
    { options, commands }: Definition,
    past: PastSent | undefined,
  ) {
    this.#batch = new SignWriter(files.batchSigns)
    this.#check = new SignWriter(files.checkSigns)
    this.#checkMs = options.handlerTimeoutMs
    for (const [name, command] of commands) {
      const { timeoutMs = 0 } = command.options
      if (timeoutMs > this.#checkMs) this.#longer.set(name, timeoutMs)
    }
    const longestMs = Math.max(this.#checkMs, ...this.#longer.values())
    this.#standMs = standMsMax + longestMs
    if (past?.endedItself === true) this.#follow(longestMs + stepSlackMs)
    const guilty = new Set(past?.guilty.map(nameOf))
    const suspects = new Set(past?.inBatch.map(nameOf))
    this.queue = {
      checking: ([client, number], command, check) =>
        checking(this, client, [number], () => {
          this.next(command)
          return check()
        }),
      isGuilty: (sent) => guilty.has(nameOf(sent)),
      isSuspect: (sent) => suspects.size > 0 && suspects.delete(nameOf(sent)),
    }
  }

  #follow(stepMs: number): void {
    // A check may await for ever without a turn of the event loop: then the sign with its name is the last.
    let stands = false
    const signs = (): boolean => !stands || performance.now() - this.#turnedAt <= stepMs
    this.#follower = new Follower({
      enters: (sent) => {
        if (signs()) this.#check.begin(stepMs, [sent], [])
      },
      leaves: () => {
        stands = performance.now() - this.#turnedAt > stepMs
        if (!stands) this.checked()
      },
    })
  }

  get follows(): boolean {
    return this.#follower !== null
  }

  /** The event loop turns. From the first call on, or the first check, the process is ended when it does not. */
  turns(): void {
    this.#turnedAt = performance.now()
    this.#firstTurnAt ??= this.#turnedAt
    // By then everything has come again that the last owner had.
    if (this.#turnedAt - this.#firstTurnAt > this.#standMs) {
      this.#follower?.stop()
      this.#follower = null
    }
    this.checked()
  }

  /** Sends answers that must not wait: before a batch, and after it. */
  flushing(flush: () => void): void {
    this.#flush = flush
  }

  begins(callers: readonly Caller[], positions: readonly number[], ms: number): void {
    this.#flush()
    const sent: Sent[] = []
    for (const caller of callers) if (caller.sent !== undefined) sent.push(caller.sent)
    this.#batch.begin(ms, sent, positions)
  }

  alive(ms: number): void {
    this.#batch.say(phases.busy, ms)
  }

  commits(): void {
    this.#batch.say(phases.committing)
  }

  keeps(): void {
    this.#batch.say(phases.keeping)
  }

  /** Outcomes leave before the next inputs are checked: meanwhile the edge answers its callers. */
  ended(): void {
    this.#flush()
    this.#batch.say(phases.idle)
  }

  checks(client: number, numbers: readonly number[]): void {
    this.#check.begin(
      this.#checkMs,
      numbers.map((number) => [client, number]),
      [],
    )
    this.#signedAt = performance.now()
    this.#signedMs = this.#checkMs
    if (this.#follower !== null) this.#follower.current = numbers.length === 1 ? [client, numbers[0] as number] : null
  }

  next(command: string | null): void {
    const ms = (command !== null && this.#longer.size > 0 ? this.#longer.get(command) : undefined) ?? this.#checkMs
    const now = performance.now()
    if (ms <= this.#signedMs && now - this.#signedAt < signSharedMs) return
    this.#signedAt = now
    this.#signedMs = ms
    this.#check.say(phases.busy, ms)
  }

  checked(): void {
    this.#check.say(phases.idle, this.#standMs)
    if (this.#follower !== null) this.#follower.current = null
  }
}

/** What the next owner is told of the last one. `before` is what that one was told. */
export function pastOwner({ killed, signs: [batch, check] }: Ended, before?: PastSent): PastOwner & { readonly sent: PastSent } {
  const checked = check !== undefined && check.phase !== phases.idle ? check.sent : []
  // While a check has the thread, the batch only waits.
  const applied =
    checked.length === 0 && batch !== undefined && batch.phase !== phases.idle && batch.phase !== phases.keeping ? batch : null
  // One that was checked alone has ended its process, unless somebody else did.
  const guilty = [...(before?.guilty ?? []), ...(checked.length === 1 && !killed ? checked : [])].slice(-guiltyMax)
  return {
    killed: killed || checked.length > 0,
    suspects: applied?.positions ?? [],
    sent: { inBatch: applied?.sent ?? [], checked, guilty, endedItself: !killed },
  }
}

const nameOf = ([client, number]: Sent): string => `${client}/${number}`

/** Tells the messages that were under way when they are sent again. */
export function pastMessages({ sent: past }: { readonly sent: PastSent }): PastMessages {
  const suspects = new Set(past.inBatch.map(nameOf))
  const doubted = new Set(past.checked.map(nameOf))
  const guilty = new Set(past.guilty.map(nameOf))
  return {
    verdict: (client, number) => {
      if (suspects.size + doubted.size + guilty.size === 0) return null
      const sent = nameOf([client, number])
      const wasChecked = doubted.delete(sent)
      if (guilty.delete(sent)) return 'guilty'
      if (wasChecked) return 'doubted'
      return suspects.delete(sent) ? 'suspect' : null
    },
  }
}
