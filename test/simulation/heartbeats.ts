/** What processes say of themselves, as src/process does in files: it is there after their end, and a process whose signs are late is killed. */
import type { BatchWatch } from '../../dist/link/contract.js'
import type { CheckWatch } from '../../dist/link/validation-tracker.js'
import { type Sent, type Sign, phases } from '../../dist/process/heartbeat-file.js'
import type { Process } from './world.ts'

const nothing = (): Sign => ({ turn: 0, phase: phases.idle, ms: 0, sent: [], positions: [] })
/** How late a sign may be, and how often the parent looks, in milliseconds. */
const lateMsMax = 100
const lookMs = 100

/** The time until the next sign, as far as the process that watches saw it pass. */
class Due {
  #ms = Number.POSITIVE_INFINITY
  #stoodMs = 0

  expect(ms: number): void {
    this.#ms = ms
    this.#stoodMs = 0
  }

  late(passedMs: number): boolean {
    this.#stoodMs += passedMs
    return this.#stoodMs > this.#ms + lateMsMax
  }
}

interface Watched {
  readonly due: Due
}

/** Kills `child` when it hangs. Returns whether that was its end. */
export function watch(parent: Process, child: Process, { due }: Watched): () => boolean {
  const { world } = parent
  let hung = false
  let lookedAt = world.now
  const look = (): void => {
    if (!child.alive) return
    hung = due.late(Math.min(world.now - lookedAt, 2 * lookMs))
    lookedAt = world.now
    if (hung) child.kill('its signs are late')
    else world.after(lookMs, parent, look)
  }
  world.after(lookMs, parent, look)
  return () => hung
}

/** Those of the reader. */
export class QuerySigns implements Watched {
  readonly due = new Due()

  say(phase: number, ms = 0): void {
    this.due.expect(phase === phases.busy ? ms : Number.POSITIVE_INFINITY)
  }
}

/** Those of the process that applies commands. */
export class Signs implements BatchWatch, CheckWatch, Watched {
  readonly due = new Due()
  batch: Sign = nothing()
  check: Sign = nothing()
  #flush: () => void = () => {}

  flushing(flush: () => void): void {
    this.#flush = flush
  }

  begins: BatchWatch['begins'] = (callers, positions, ms) => {
    this.#flush()
    const sent = callers.flatMap((caller): Sent[] => (caller.sent === undefined ? [] : [caller.sent]))
    this.batch = { ...this.batch, phase: phases.busy, sent, positions }
    this.due.expect(ms)
  }

  alive(ms: number): void {
    this.batch = { ...this.batch, phase: phases.busy }
    this.due.expect(ms)
  }

  commits(): void {
    this.#rests(phases.committing)
  }

  ended(): void {
    this.#rests(phases.idle)
  }

  checks(client: number, numbers: readonly number[]): void {
    this.check = { ...this.check, phase: phases.busy, sent: numbers.map((number) => [client, number]) }
  }

  checked(): void {
    this.check = { ...this.check, phase: phases.idle }
  }

  #rests(phase: number): void {
    this.batch = { ...this.batch, phase }
    this.due.expect(Number.POSITIVE_INFINITY)
  }
}
