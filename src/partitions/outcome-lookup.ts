/**
 * Finds the outcome of a command in an app with partitions. If the request does not determine the partition, all
 * partitions are asked. An id is reported as unknown only if all of them have said so.
 */
import { byTenant } from '../app/routing.ts'
import type { CommandAddress, OutcomeState, Settled } from '../link/contract.ts'
import { pause } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { Router } from './router.ts'

/** This time covers a change of owner. */
const responseMsMax = 5_000
/** A wait for an outcome is repeated while the command may still be on its way. */
const repeatMs = 100

export class OutcomeLookup {
  readonly #router: Router
  readonly #mayBeUndelivered: () => boolean

  /** `mayBeUndelivered` returns true while some node may hold commands that their owner has not received. */
  constructor(router: Router, mayBeUndelivered: () => boolean) {
    this.#router = router
    this.#mayBeUndelivered = mayBeUndelivered
  }

  async state(address: CommandAddress): Promise<OutcomeState> {
    const wasUndelivered = this.#mayBeUndelivered()
    const found = await this.#find(address).catch((error: unknown) => Promise.reject(this.#router.explainUnknown(address.command, error)))
    return found.state === 'unknown' && (wasUndelivered || this.#mayBeUndelivered()) ? { state: 'pending' } : found
  }

  async wait(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    for (;;) {
      const wasUndelivered = this.#mayBeUndelivered()
      try {
        return await this.#waitOnce(address, signal)
      } catch (error) {
        const isMissing = HeadraceError.is(error) && error.code === 'outcome-missing'
        if (!isMissing || signal.aborted || !(wasUndelivered || this.#mayBeUndelivered()))
          throw this.#router.explainUnknown(address.command, error)
        await pause(repeatMs, signal)
      }
    }
  }

  /** Returns undefined if the command may be in any partition. Returns null for an unknown command, which any owner can refuse. */
  #routingValueOf({ command, tenant, routingValue }: CommandAddress): string | null | undefined {
    const rule = this.#router.ruleOf(command)
    return rule === undefined ? null : rule === byTenant ? tenant : routingValue
  }

  async #find(address: CommandAddress): Promise<OutcomeState> {
    const value = this.#routingValueOf(address)
    if (value !== undefined) return this.#router.call(value, (owner) => owner.outcome(address))
    return this.#router.call(null, () => this.#findInAll(address))
  }

  async #findInAll(address: CommandAddress): Promise<OutcomeState> {
    const requests = this.#router.links.map((owner, index) =>
      withTimeout(owner.outcome(address), responseMsMax, (): never => {
        throw new HeadraceError('not-ready', `Partition ${index} does not respond, and may have the command.`)
      }),
    )
    const done = Promise.withResolvers<OutcomeState>()
    const watch = async (request: Promise<OutcomeState>): Promise<OutcomeState> => {
      const found = await request
      if (found.state === 'done') done.resolve(found)
      return found
    }
    detach(Promise.allSettled(requests.map(watch)).then(stateWithoutOutcome).then(done.resolve, done.reject))
    return done.promise
  }

  async #waitOnce(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    const value = this.#routingValueOf(address)
    if (value !== undefined) return this.#router.call(value, (owner) => owner.awaitOutcome(address, signal))
    return this.#router.call(null, () => this.#waitInAll(address, signal))
  }

  async #waitInAll(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    const found = new AbortController()
    const either = AbortSignal.any([signal, found.signal])
    try {
      return await Promise.any(this.#router.links.map((owner) => owner.awaitOutcome(address, either)))
    } catch (error) {
      const { errors } = error as { readonly errors: readonly HeadraceError[] }
      throw errors.find(({ code }) => code !== 'outcome-missing') ?? errors[0]
    } finally {
      found.abort()
    }
  }
}

/** Combines the responses of all partitions, if none of them has an outcome. */
function stateWithoutOutcome(results: readonly PromiseSettledResult<OutcomeState>[]): OutcomeState {
  // A failure comes first, because a new owner reports every unknown id as pending, even one that another partition has applied.
  for (const each of results) if (each.status === 'rejected') throw each.reason
  return { state: results.some((each) => each.status === 'fulfilled' && each.value.state === 'pending') ? 'pending' : 'unknown' }
}
