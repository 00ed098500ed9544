/** The interface through which the flash sale demo uses its queue. */
import type { Sender } from '../load/request-senders.ts'
import type { Transport } from '../load/transport.ts'
import type { Killable } from './node-killer.ts'

export interface QueueSetup {
  /** The queue URL that is passed to the nodes, or null if the sale uses no queue. */
  readonly url: string | null
  readonly description: string
  /** The queue server, if the demo started it and is therefore allowed to kill it. Otherwise null. */
  readonly server: Killable | null
  /** By default, orders are sent over HTTP. */
  readonly sender?: (transport: Transport) => Sender
  close(): Promise<void>
}
