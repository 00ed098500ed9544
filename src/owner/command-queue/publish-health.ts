/**
 * Whether the queue in front takes commands. A queue that is full or read-only still answers
 * reads, so only a write ends such a trouble: a command, or a trial, which is made only then.
 */
import type { StorageTrouble } from '../../link/health-contract.ts'
import type { Target } from '../../queue/producer/append-lane.ts'
import type { QueueTopic } from '../../queue/contract.ts'
import { Checkup } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { HoldOff } from '../health/probe-backoff.ts'
import { troubleIn } from '../health/health-metrics.ts'
import { commandGroup } from './message.ts'

export class PublishWatch {
  /** The topic, for whoever publishes commands. */
  readonly target: Target
  readonly #topic: QueueTopic
  readonly #checkup: Checkup
  readonly #holdOff = new HoldOff()
  #failure: { readonly error: unknown; readonly kind: StorageTrouble } | null = null

  constructor(topic: QueueTopic, life: Lifetime) {
    this.#topic = topic
    this.#checkup = new Checkup(life, () => this.#tryWrite(), null)
    this.target = { name: topic.name, partitions: topic.partitions, append: (messages) => this.#append(messages) }
  }

  /** Null while the queue takes commands, and during a stall. */
  get trouble(): { readonly reason: string; readonly kind: StorageTrouble } | null {
    const failure = this.#failure
    if (failure === null || (failure.kind !== 'full' && this.#checkup.reason === null)) return null
    return { reason: `The command queue accepts no writes: ${errorMessage(failure.error)}`, kind: failure.kind }
  }

  async #append(messages: Parameters<Target['append']>[0]): ReturnType<Target['append']> {
    try {
      const answers = await this.#topic.append(messages)
      this.#failure = null
      this.#holdOff.written()
      this.#checkup.passed()
      return answers
    } catch (error) {
      const kind = troubleIn(error) ?? (HeadraceError.is(error) && error.code === 'engine-refused' ? 'away' : null)
      if (kind !== null) {
        this.#failure = { error, kind }
        this.#holdOff.failed()
      }
      throw error
    }
  }

  async #tryWrite(): Promise<void> {
    if (this.#failure === null) return
    await this.#topic.tryWrite?.(commandGroup)
    if (this.#failure !== null && !this.#holdOff.believes()) throw this.#failure.error
    this.#failure = null
  }
}
