/** The outside service that `perform` calls. It survives the crash of a node, and records every call. */
import type { Definition } from '../../../dist/app/definition.js'
import { giveUp, type PerformContext, retryLater } from '../../../dist/entries/index.js'
import type { PerformRunner } from '../../../dist/link/perform-contract.js'
import { callPerform } from '../../../dist/owner/follow-ups/perform-call.js'
import { currentProcess, type Process, world } from '../world.ts'
import { callTimeoutMs } from './commands.ts'
import type { Task } from './tasks.ts'
import type { ServiceCall } from './trace.ts'

export interface ServiceDependencies {
  /** Reads the wall clock, and returns the index of that time in `FollowUpTrace.clock`. */
  readonly readClock: () => number
  readonly hasCommittedCause: (label: string) => boolean
}

export class Service {
  readonly calls: ServiceCall[] = []
  readonly #dependencies: ServiceDependencies
  readonly #callsByLabel = new Map<string, ServiceCall[]>()
  readonly #terms = new Map<Process, AbortSignal>()

  constructor(dependencies: ServiceDependencies) {
    this.#dependencies = dependencies
  }

  /** Runs `perform` in the owner's process, and notes that owner's term. Each term has its own signal. */
  readonly runnerFor =
    (definition: Definition): PerformRunner =>
    (call, host) => {
      this.#terms.set(currentProcess(), host.signal)
      return callPerform(definition, call, host)
    }

  /** The service ignores the abort signal, so a response can arrive after its call has timed out. */
  async call({ input: task, id, tenant, attempt, signal }: PerformContext<Task>): Promise<number> {
    const process = currentProcess()
    const { alive, name, random, skewMs } = process
    // A killed process still runs to the end of its current event, but nothing that it sends leaves the host.
    if (!alive) return new Promise(() => {})
    const { label, callFails = 0, callError } = task
    const earlier = this.#callsByLabel.getOrInsertComputed(label, () => [])
    const fails = earlier.length < callFails
    const isLate = fails && random.chance(0.3)
    const receipt = fails && !isLate ? null : this.calls.length
    const term = this.#terms.get(process) as AbortSignal
    const call: ServiceCall = {
      ...{ task, id, tenant, attempt, term, receipt, skewMs },
      earlier: [...earlier],
      isAfterCause: this.#dependencies.hasCommittedCause(label),
      isAfterAbruptFault: world.hasHadAbruptFault,
      clockIndex: this.#dependencies.readClock(),
      startedAt: world.now,
      endedAt: Number.POSITIVE_INFINITY,
      failure: null,
    }
    earlier.push(call)
    this.calls.push(call)
    world.log(`${name} calls the service for ${label} of ${tenant} as ${id}, attempt ${attempt}: receipt ${receipt}`)
    const fail = (next: NonNullable<ServiceCall['failure']>['next']): void => {
      call.failure = { next, clockIndex: this.#dependencies.readClock() }
    }
    signal.addEventListener('abort', () => (term.aborted ? undefined : fail(null)))
    await world.sleep(isLate ? callTimeoutMs * (0.8 + random.next()) : random.int(random.pick([5, 50, 500])))
    call.endedAt = world.now
    if (receipt !== null) return receipt
    const afterMs = 1 + random.int(2_000)
    const at = Date.now() + afterMs
    if (!signal.aborted) fail(callError === 'giveUp' ? 'never' : callError === 'retryLater' ? at : null)
    if (callError === 'giveUp') throw giveUp('The service has refused the call.')
    if (callError === 'retryLater') throw retryLater('The service is busy.', random.pick([{ afterMs }, { at }]))
    throw new Error('The service has failed.')
  }
}
