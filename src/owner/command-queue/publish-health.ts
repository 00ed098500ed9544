/**
 * Tracks whether the command queue accepts writes. A full or read-only queue still serves reads, so only a successful
 * write clears such a problem. That write is either a command or a probe write, which is sent only while the problem
 * lasts.
 */
import type { StorageFault } from '../../link/health-contract.ts'
import type { AppendTarget } from '../../components/queue/producer/publish-batcher.ts'
import type { QueueTopic } from '../../components/queue/contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { ProbeBackoff } from '../health/probe-backoff.ts'
import { storageFaultOf } from '../health/write-health.ts'
import { commandGroup } from './message.ts'

export class PublishHealth {
  /** The topic to publish commands to, wrapped so that the success or failure of every write is recorded. */
  readonly target: AppendTarget
  readonly #topic: QueueTopic
  readonly #probe: HealthProbe
  readonly #probeBackoff = new ProbeBackoff()
  #failure: { readonly error: unknown; readonly kind: StorageFault } | null = null

  constructor(topic: QueueTopic, lifetime: Lifetime) {
    this.#topic = topic
    this.#probe = new HealthProbe(lifetime, () => this.#probeWrite(), null)
    this.target = { name: topic.name, partitions: topic.partitions, append: (messages) => this.#append(messages) }
  }

  /** Null while the queue accepts commands, and during a brief stall. */
  get problem(): { readonly reason: string; readonly kind: StorageFault } | null {
    const failure = this.#failure
    if (failure === null || (failure.kind !== 'full' && this.#probe.reason === null)) return null
    return { reason: `The command queue accepts no writes: ${errorMessage(failure.error)}`, kind: failure.kind }
  }

  async #append(messages: Parameters<AppendTarget['append']>[0]): ReturnType<AppendTarget['append']> {
    try {
      const results = await this.#topic.append(messages)
      this.#failure = null
      this.#probeBackoff.recordWrite()
      this.#probe.markHealthy()
      return results
    } catch (error) {
      const kind = storageFaultOf(error) ?? (HeadraceError.is(error) && error.code === 'engine-refused' ? 'away' : null)
      if (kind !== null) {
        this.#failure = { error, kind }
        this.#probeBackoff.recordFailure()
      }
      throw error
    }
  }

  async #probeWrite(): Promise<void> {
    if (this.#failure === null) return
    await this.#topic.tryWrite?.(commandGroup)
    if (this.#failure !== null && !this.#probeBackoff.acceptsProbe()) throw this.#failure.error
    this.#failure = null
  }
}
