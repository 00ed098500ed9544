/** The queue of a flash sale, as the sale sees it. */
import type { Sender } from '../load/sender.ts'
import type { Transport } from '../load/transport.ts'
import type { Killable } from './node-killer.ts'

export interface QueueSetup {
  /** For the node; null without a queue. */
  readonly url: string | null
  /** For people. */
  readonly description: string
  /** The server, when it belongs to the sale and may be killed. */
  readonly server: Killable | null
  /** How orders are sent. Default: over HTTP. */
  readonly sender?: (transport: Transport) => Sender
  close(): Promise<void>
}
