/**
 * Simulates the heartbeats that src/process writes to files. The last heartbeat of a process remains readable after the
 * process has died. A process whose heartbeat is late is killed.
 */
import type { BatchObserver } from '../../dist/link/contract.js'
import type { ValidationTracker } from '../../dist/link/input-validation-tracker.js'
import { type MessageRef, type Heartbeat, phases } from '../../dist/process/heartbeat-file.js'
import type { Process } from './world.ts'

const idleHeartbeat = (): Heartbeat => ({ sequence: 0, phase: phases.idle, ms: 0, sent: [], positions: [] })
/** The time by which a heartbeat may be late, and the interval at which the parent process checks it. Both are in milliseconds. */
const lateMsMax = 100
const pollMs = 100

/** The deadline for the next heartbeat. Only the time that the monitoring process has observed counts toward the deadline. */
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

/** Kills `child` when its heartbeat is late. Returns a function that reports whether the child was killed for that reason. */
export function watchHeartbeats(parent: Process, child: Process, { deadline }: HeartbeatSource): () => boolean {
  const { world } = parent
  let hung = false
  let polledAt = world.now
  const poll = (): void => {
    if (!child.alive) return
    hung = deadline.isLate(Math.min(world.now - polledAt, 2 * pollMs))
    polledAt = world.now
    if (hung) child.kill('its heartbeats are late')
    else world.schedule(pollMs, parent, poll)
  }
  world.schedule(pollMs, parent, poll)
  return () => hung
}

/** The heartbeats of the reader process. */
export class QueryHeartbeats implements HeartbeatSource {
  readonly deadline = new HeartbeatDeadline()

  update(phase: number, ms = 0): void {
    this.deadline.expect(phase === phases.busy ? ms : Number.POSITIVE_INFINITY)
  }
}

/** The heartbeats of the owner process. */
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
