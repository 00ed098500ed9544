/** Represents an appended message while it is being sent to the broker. */
import { type NewMessage, partitionName } from '../../contract.ts'
import type { Outgoing } from './publisher.ts'
import { exchangeName } from '../topology.ts'
import { type Properties, propertiesOf } from '../message-format.ts'

/** The message is encoded only when it is published, so a waiting message has no buffer yet. */
export class OutgoingMessage implements Outgoing {
  readonly exchange: string
  readonly #message: NewMessage

  constructor(topic: string, message: NewMessage) {
    this.exchange = exchangeName(topic)
    this.#message = message
  }

  get routingKey(): string {
    return partitionName(this.#message.partition)
  }

  get content(): Buffer {
    return Buffer.from(this.#message.body)
  }

  get bytes(): number {
    return this.#message.body.length
  }

  get properties(): Properties {
    return propertiesOf(this.#message)
  }
}
