/**
 * Sends the appends of one topic to PostgreSQL, in the order of the calls.
 *
 * Calls that arrive while other calls are in flight are batched into one transaction. Calls for other partitions can
 * run concurrently on separate connections. Two transactions for the same partition are never in flight at the same
 * time, so a call cannot overtake an earlier call for that partition.
 */
import { type Appended, type NewMessage, queueClosed } from '../contract.ts'
import { detach } from '../../../std/async/detach.ts'
import type { QueueClient } from './client.ts'
import { Sequencer } from './sequencer.ts'
import { appendedOf, messageToRow } from './rows.ts'

interface AppendCall {
  readonly messages: readonly NewMessage[]
  readonly partitions: ReadonlySet<number>
  readonly result: PromiseWithResolvers<Appended[]>
}

/**
 * The limit for calls that share a transaction. Above it, a separate connection is better, because its work can run on
 * another CPU core of the server.
 */
const messagesMax = 1_000
const concurrencyMax = 4

export class QueueAppends {
  readonly sequencer: Sequencer
  readonly #client: QueueClient
  readonly #topic: number
  readonly #busyPartitions = new Set<number>()
  #calls: AppendCall[] = []
  #running = 0
  #scheduled = false

  constructor(client: QueueClient, topic: number) {
    this.#client = client
    this.#topic = topic
    this.sequencer = new Sequencer(client, topic)
  }

  append(messages: readonly NewMessage[]): Promise<Appended[]> {
    if (this.#client.closed) return Promise.reject(queueClosed())
    if (messages.length === 0) return Promise.resolve([])
    const call = { messages, partitions: new Set(messages.map(({ partition }) => partition)), result: Promise.withResolvers<Appended[]>() }
    this.#calls.push(call)
    if (!this.#scheduled) {
      this.#scheduled = true
      // Start in a microtask, so that all appends made in the same synchronous run share a transaction.
      queueMicrotask(() => {
        this.#scheduled = false
        this.#start()
      })
    }
    return call.result.promise
  }

  #start(): void {
    while (this.#calls.length > 0 && this.#running < concurrencyMax) {
      // If a call has to wait, all later calls for any of its partitions must wait too.
      const blocked = new Set(this.#busyPartitions)
      const group: AppendCall[] = []
      const remaining: AppendCall[] = []
      let count = 0
      for (const call of this.#calls) {
        const fits = count === 0 || count + call.messages.length <= messagesMax
        if (fits && [...call.partitions].every((partition) => !blocked.has(partition))) {
          group.push(call)
          count += call.messages.length
        } else {
          remaining.push(call)
          for (const partition of call.partitions) blocked.add(partition)
        }
      }
      if (group.length === 0) return
      this.#calls = remaining
      detach(this.#send(group))
    }
  }

  async #send(group: readonly AppendCall[]): Promise<void> {
    const partitions = [...new Set(group.flatMap((call) => [...call.partitions]))]
    for (const partition of partitions) this.#busyPartitions.add(partition)
    this.#running += 1
    try {
      const rows = group.flatMap(({ messages }) => messages.map((message) => messageToRow(message, this.#client.encoding)))
      const resultRows = await this.sequencer.append(
        this.#client.statements.append,
        [this.#topic, partitions, JSON.stringify(rows)],
        partitions,
      )
      let next = 0
      for (const { messages, result } of group) {
        result.resolve(messages.map(() => appendedOf(resultRows[next++]?.['state'])))
      }
    } catch (error) {
      for (const { result } of group) result.reject(error)
    } finally {
      this.#running -= 1
      for (const partition of partitions) this.#busyPartitions.delete(partition)
      this.#start()
    }
  }
}
