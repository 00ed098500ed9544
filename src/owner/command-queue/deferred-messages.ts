/**
 * Messages of a partition that cannot be admitted yet, each with all that came
 * behind it of the same key: they are tried again in their order, while other
 * keys go on.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { Deque } from '../../std/collections/deque.ts'

interface Held {
  readonly key: string
  readonly headers: Readonly<Record<string, string>>
  readonly body: { readonly length: number }
}

export interface HeldBackContext<Message> {
  readonly retryBaseMs: number
  readonly retryMaxMs: number
  /** Rejects while the message cannot be admitted. */
  readonly admit: (message: Message) => Promise<void>
  /** Looks whether a message behind the first one has the same trouble. */
  readonly probe: (message: Message) => Promise<void>
  /** The id by which `has` finds a message. Default: messages are not looked for. */
  readonly idOf?: (message: Message) => string
}

export class HeldBack<Message extends Held> {
  readonly #context: HeldBackContext<Message>
  readonly #keys = new Map<string, Deque<Message>>()
  /** The number of messages by id. */
  readonly #ids = new Map<string, number>()
  /** Of all that is held back, about. */
  bytes = 0

  constructor(context: HeldBackContext<Message>) {
    this.#context = context
  }

  get keys(): ReadonlySet<string> {
    return new Set(this.#keys.keys())
  }

  has(id: string): boolean {
    return this.#ids.has(id)
  }

  /** Puts a message behind an earlier one of its key that is held back; false when there is none. */
  follows(message: Message): boolean {
    const before = this.#keys.size === 0 ? undefined : this.#keys.get(message.key)
    if (before !== undefined) this.#push(before, message)
    return before !== undefined
  }

  /** Holds back a message that could not be admitted, until it can be, or the signal aborts. */
  async hold(first: Message, signal: AbortSignal): Promise<void> {
    const { retryBaseMs, retryMaxMs, admit, probe } = this.#context
    const waiting = new Deque<Message>()
    this.#keys.set(first.key, waiting)
    this.#push(waiting, first)
    for (let failures = 1, head = waiting.peek(); head !== undefined; head = waiting.peek()) {
      if (failures > 0) await pause(backoffMs(failures - 1, retryBaseMs, retryMaxMs), signal)
      if (signal.aborted) return
      try {
        await admit(head)
        waiting.shift()
        this.#count(head, -1)
        failures = 0
      } catch {
        failures += 1
        const next = alikeBehind(waiting, 0)
        if (next !== undefined) await probe(next)
      }
    }
    this.#keys.delete(first.key)
  }

  #push(waiting: Deque<Message>, message: Message): void {
    waiting.push(message)
    this.#count(message, 1)
  }

  #count(message: Message, more: 1 | -1): void {
    this.bytes += more * bytesOf(message)
    const id = this.#context.idOf?.(message)
    if (id === undefined) return
    const count = (this.#ids.get(id) ?? 0) + more
    if (count === 0) this.#ids.delete(id)
    else this.#ids.set(id, count)
  }
}

interface Messages<Message> {
  readonly length: number
  at(index: number): Message | undefined
}

/** The newest message of the same command behind the one at `index`. */
export function alikeBehind<Message extends Held>(messages: Messages<Message>, index: number): Message | undefined {
  const type = messages.at(index)?.headers['type']
  for (let last = messages.length - 1; last > index; last--) if (messages.at(last)?.headers['type'] === type) return messages.at(last)
  return undefined
}

/** With what a message takes beside its body. */
const bytesOf = ({ body }: Held): number => body.length + 500
