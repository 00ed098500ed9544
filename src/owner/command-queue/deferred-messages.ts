/**
 * Messages of a partition that cannot be admitted yet, each with all that came
 * behind it of the same key: they are tried again in their order, while other
 * keys go on.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { Deque } from '../../std/collections/deque.ts'

interface DeferrableMessage {
  readonly key: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: { readonly length: number }
}

export interface DeferredMessagesContext<Message> {
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  /** Rejects while the message cannot be admitted. */
  readonly admit: (message: Message) => Promise<void>
  /** Looks whether a message behind the first one has the same trouble. */
  readonly probe: (message: Message) => Promise<void>
  /** The id by which `has` finds a message. Default: messages are not looked for. */
  readonly idOf?: (message: Message) => string
}

export class DeferredMessages<Message extends DeferrableMessage> {
  readonly #context: DeferredMessagesContext<Message>
  readonly #byKey = new Map<string, Deque<Message>>()
  /** The number of messages by id. */
  readonly #countById = new Map<string, number>()
  /** Of all that is held back, about. */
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

  /** Puts a message behind an earlier one of its key that is held back; false when there is none. */
  appendIfKeyDeferred(message: Message): boolean {
    const queue = this.#byKey.size === 0 ? undefined : this.#byKey.get(message.key)
    if (queue !== undefined) this.#push(queue, message)
    return queue !== undefined
  }

  /** Holds back a message that could not be admitted, until it can be, or the signal aborts. */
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
    if (id === undefined) return
    const count = (this.#countById.get(id) ?? 0) + delta
    if (count === 0) this.#countById.delete(id)
    else this.#countById.set(id, count)
  }
}

interface Messages<Message> {
  readonly length: number
  at(index: number): Message | undefined
}

/** The newest message of the same command behind the one at `index`. */
export function newestOfSameCommand<Message extends DeferrableMessage>(messages: Messages<Message>, index: number): Message | undefined {
  const type = messages.at(index)?.headers['type']
  for (let last = messages.length - 1; last > index; last--) if (messages.at(last)?.headers['type'] === type) return messages.at(last)
  return undefined
}

/** With what a message takes beside its body. */
const bytesOf = ({ body }: DeferrableMessage): number => body.length + 500
