/** What processes say of themselves, as src/process does in files: it is there after their end, and a process whose signs are late is killed. */
import type { BatchObserver } from '../../dist/link/contract.js'
import type { ValidationTracker } from '../../dist/link/validation-tracker.js'
import { type MessageRef, type Heartbeat, phases } from '../../dist/process/heartbeat-file.js'
import type { Process } from './world.ts'

const idleHeartbeat = (): Heartbeat => ({ sequence: 0, phase: phases.idle, ms: 0, sent: [], positions: [] })
/** How late a sign may be, and how often the parent looks, in milliseconds. */
const lateMsMax = 100
const pollMs = 100

/** The time until the next sign, as far as the process that watches saw it pass. */
class HeartbeatDeadline {
  #ms = Number.POSITIVE_INFINITY
  #elapsedMs = 0

  expect(ms: number): void {
    this.#ms = ms
    this.#elapsedMs = 0
  }

  isLate(deltaMs: number): boolean {
    this.#elapsedMs += deltaMs
    return this.#elapsedMs > this.#ms + lateMsMax
  }
}

interface HeartbeatSource {
  readonly deadline: HeartbeatDeadline
}

/** Kills `child` when it hangs. Returns whether that was its end. */
export function watchHeartbeats(parent: Process, child: Process, { deadline }: HeartbeatSource): () => boolean {
  const { world } = parent
  let hung = false
  let polledAt = world.now
  const poll = (): void => {
    if (!child.alive) return
    hung = deadline.isLate(Math.min(world.now - polledAt, 2 * pollMs))
    polledAt = world.now
    if (hung) child.kill('its signs are late')
    else world.schedule(pollMs, parent, poll)
  }
  world.schedule(pollMs, parent, poll)
  return () => hung
}

/** Those of the reader. */
export class QueryHeartbeats implements HeartbeatSource {
  readonly deadline = new HeartbeatDeadline()

  update(phase: number, ms = 0): void {
    this.deadline.expect(phase === phases.busy ? ms : Number.POSITIVE_INFINITY)
  }
}

/** Those of the process that applies commands. */
export class OwnerHeartbeats implements BatchObserver, ValidationTracker, HeartbeatSource {
  readonly deadline = new HeartbeatDeadline()
  batch: Heartbeat = idleHeartbeat()
  check: Heartbeat = idleHeartbeat()
  #flush: () => void = () => {}

  flushing(flush: () => void): void {
    this.#flush = flush
  }

  batchStarted: BatchObserver['batchStarted'] = (callers, positions, ms) => {
    this.#flush()
    const sent = callers.flatMap((caller): MessageRef[] => (caller.sent === undefined ? [] : [caller.sent]))
    this.batch = { ...this.batch, phase: phases.busy, sent, positions }
    this.deadline.expect(ms)
  }

  heartbeat(ms: number): void {
    this.batch = { ...this.batch, phase: phases.busy }
    this.deadline.expect(ms)
  }

  commitStarted(): void {
    this.#setUntimedPhase(phases.committing)
  }

  batchEnded(): void {
    this.#setUntimedPhase(phases.idle)
  }

  validationStarted(client: number, numbers: readonly number[]): void {
    this.check = { ...this.check, phase: phases.busy, sent: numbers.map((number) => [client, number]) }
  }

  validationEnded(): void {
    this.check = { ...this.check, phase: phases.idle }
  }

  #setUntimedPhase(phase: number): void {
    this.batch = { ...this.batch, phase }
    this.deadline.expect(Number.POSITIVE_INFINITY)
  }
}
