/** The queue of a flash sale, as the sale sees it. */
import type { Sender } from '../load/sender.ts'
import type { Transport } from '../load/transport.ts'
import type { Mortal } from './node-killer.ts'

export interface QueuePlace {
  /** For the node; null without a queue. */
  readonly url: string | null
  /** For people. */
  readonly about: string
  /** The server, when it belongs to the sale and may be killed. */
  readonly server: Mortal | null
  /** How orders are sent. Default: over HTTP. */
  readonly sender?: (transport: Transport) => Sender
  close(): Promise<void>
}
