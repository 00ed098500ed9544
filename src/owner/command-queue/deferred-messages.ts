/**
 * Holds the messages of a partition that cannot be admitted yet, together with all later messages of the same key.
 * These messages are retried in order, while the messages of other keys proceed.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { adjustCount } from '../../std/collections/adjust-count.ts'
import { Deque } from '../../std/collections/deque.ts'

interface DeferrableMessage {
  readonly key: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: { readonly length: number }
}

export interface DeferredMessagesContext<Message> {
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  /** Rejects if the message cannot be admitted yet. */
  readonly admit: (message: Message) => Promise<void>
  /** Validates a message behind a failing message, without admitting it. This shows whether both fail in the same way. */
  readonly probe: (message: Message) => Promise<void>
  /** Returns the id under which `has` finds a message. If omitted, messages are not indexed by id. */
  readonly idOf?: (message: Message) => string
}

export class DeferredMessages<Message extends DeferrableMessage> {
  readonly #context: DeferredMessagesContext<Message>
  readonly #byKey = new Map<string, Deque<Message>>()
  readonly #countById = new Map<string, number>()
  /** The approximate size of all deferred messages. */
  bytes = 0

  constructor(context: DeferredMessagesContext<Message>) {
    this.#context = context
  }

  get keys(): ReadonlySet<string> {
    return new Set(this.#byKey.keys())
  }

  has(id: string): boolean {
    return this.#countById.has(id)
  }

  /** Returns false if the key has no deferred message. */
  appendIfKeyDeferred(message: Message): boolean {
    const queue = this.#byKey.size === 0 ? undefined : this.#byKey.get(message.key)
    if (queue !== undefined) this.#push(queue, message)
    return queue !== undefined
  }

  /** Retries the message, and then admits the later messages of its key, until all are admitted or the signal aborts. */
  async defer(first: Message, signal: AbortSignal): Promise<void> {
    const { retryBaseMs, retryMaxMs, admit, probe } = this.#context
    const queue = new Deque<Message>()
    this.#byKey.set(first.key, queue)
    this.#push(queue, first)
    for (let failures = 1, head = queue.peek(); head !== undefined; head = queue.peek()) {
      if (failures > 0) await pause(backoffMs(failures - 1, retryBaseMs, retryMaxMs), signal)
      if (signal.aborted) return
      try {
        await admit(head)
        // During a stop, `admit` leaves the message in the queue, so `has` must still find it.
        if (signal.aborted) return
        queue.shift()
        this.#updateCounts(head, -1)
        failures = 0
      } catch {
        failures += 1
        const next = newestOfSameCommand(queue, 0)
        if (next !== undefined) await probe(next)
      }
    }
    this.#byKey.delete(first.key)
  }

  #push(queue: Deque<Message>, message: Message): void {
    queue.push(message)
    this.#updateCounts(message, 1)
  }

  #updateCounts(message: Message, delta: 1 | -1): void {
    this.bytes += delta * bytesOf(message)
    const id = this.#context.idOf?.(message)
    if (id !== undefined) adjustCount(this.#countById, id, delta)
  }
}

interface Messages<Message> {
  readonly length: number
  at(index: number): Message | undefined
}

/** Returns the newest message after `index` that has the same command name as the message at `index`. */
export function newestOfSameCommand<Message extends DeferrableMessage>(messages: Messages<Message>, index: number): Message | undefined {
  const type = messages.at(index)?.headers['type']
  for (let last = messages.length - 1; last > index; last--) if (messages.at(last)?.headers['type'] === type) return messages.at(last)
  return undefined
}

const bytesOf = ({ body }: DeferrableMessage): number => body.length + 500
