/**
 * What the owner's process says of itself, in two files: the batch that it
 * applies, and the messages that it checks. From what an owner said last, the
 * next one knows who may have ended it.
 *
 * Code of the app also runs where nobody has called it: after an `await` of a
 * schema, or in a timer. So the process always owes a sign, if a late one.
 */
import type { Definition } from '../app/definition.ts'
import type { BatchWatch, Caller, PastOwner } from '../link/contract.ts'
import { type CheckWatch, checking, type PastMessages } from '../link/connection.ts'
import type { QueueWatch } from '../owner/queue/watch.ts'
import type { Ended } from './child.ts'
import { phases, type Sent, SignWriter } from './signs.ts'

/** How long the event loop may stand, beyond the time of the longest handler, in milliseconds: a commit holds it for as long as the disk needs. */
const standMsMax = 60_000
/** Messages that are remembered for having ended a process. */
const guiltyMax = 1_000

export interface PastSent {
  readonly inBatch: readonly Sent[]
  readonly checked: readonly Sent[]
  /** Those whose check has ended any owner of this node: the next one may end by another before it has refused them. */
  readonly guilty: readonly Sent[]
}

export class OwnerWatch implements BatchWatch, CheckWatch {
  readonly queue: QueueWatch
  readonly #batch: SignWriter
  readonly #check: SignWriter
  readonly #checkMs: number
  readonly #standMs: number
  /** When the next sign is due while nothing is checked; 0 until the process is ready. */
  #idleMs = 0
  #flush: () => void = () => {}

  constructor(
    files: { readonly batchSigns: string; readonly checkSigns: string },
    { options, commands }: Definition,
    past: PastSent | undefined,
  ) {
    this.#batch = new SignWriter(files.batchSigns)
    this.#check = new SignWriter(files.checkSigns)
    this.#checkMs = options.handlerTimeoutMs
    this.#standMs = standMsMax + Math.max(this.#checkMs, ...[...commands.values()].map((command) => command.options.timeoutMs ?? 0))
    const guilty = new Set(past?.guilty.map(nameOf))
    const suspects = new Set(past?.inBatch.map(nameOf))
    this.queue = {
      checking: ([client, number], check) => checking(this, client, [number], check),
      isGuilty: (sent) => guilty.has(nameOf(sent)),
      isSuspect: (sent) => suspects.size > 0 && suspects.delete(nameOf(sent)),
    }
  }

  /** The event loop turns. From the first call on, the process is ended when it does not. */
  turns(): void {
    this.#idleMs = this.#standMs
    this.checked()
  }

  /** Sends answers that must not wait for a batch. */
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

  ended(): void {
    this.#batch.say(phases.idle)
  }

  checks(client: number, numbers: readonly number[]): void {
    this.#check.begin(
      this.#checkMs,
      numbers.map((number) => [client, number]),
      [],
    )
  }

  checked(): void {
    this.#check.say(phases.idle, this.#idleMs)
  }
}

/** What the next owner is told of the last one. `before` is what that one was told. */
export function pastOwner({ killed, signs: [batch, check] }: Ended, before?: PastSent): PastOwner & { readonly sent: PastSent } {
  const applied = batch !== undefined && batch.phase !== phases.idle ? batch : null
  const checked = check !== undefined && check.phase !== phases.idle ? check.sent : []
  // One that was checked alone has ended its process, unless somebody else did.
  const guilty = [...(before?.guilty ?? []), ...(checked.length === 1 && !killed ? checked : [])].slice(-guiltyMax)
  return {
    killed,
    suspects: applied?.positions ?? [],
    sent: { inBatch: applied?.sent ?? [], checked, guilty },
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
