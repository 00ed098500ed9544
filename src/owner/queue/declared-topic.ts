/** A topic that is declared before something is published to it first: its queue may be away until then. */
import type { Appended, NewMessage, QueueEngine, QueueTopic, TopicOptions } from '../../queue/contract.ts'
import { placeOf } from '../../queue/partition.ts'
import { HeadraceError } from '../../std/errors.ts'

export class DeclaredTopic implements Pick<QueueTopic, 'name' | 'partitions' | 'append'> {
  readonly #engine: QueueEngine
  readonly #options: TopicOptions
  readonly #stopped: AbortSignal
  #found: Promise<QueueTopic> | null = null

  constructor(engine: QueueEngine, options: TopicOptions, stopped: AbortSignal) {
    this.#engine = engine
    this.#options = options
    this.#stopped = stopped
  }

  get name(): string {
    return this.#options.name
  }

  get partitions(): number {
    return this.#options.partitions
  }

  /** Throws what the engine refuses with; the next call asks again. */
  found(): Promise<QueueTopic> {
    this.#found ??= this.#engine.declare(this.#options).catch((error: unknown) => {
      this.#found = null
      throw error
    })
    return this.#found
  }

  async append(messages: readonly NewMessage[]): Promise<Appended[]> {
    const topic = await this.found()
    // Whoever has home now publishes them: here they would come again, behind newer ones.
    if (this.#stopped.aborted) throw new HeadraceError('queue-closed')
    // Only the declaration tells how the topic places its keys.
    return topic.append(
      topic.isFirstFormat === true ? messages.map((each) => ({ ...each, partition: placeOf(each.key, topic) })) : messages,
    )
  }
}
