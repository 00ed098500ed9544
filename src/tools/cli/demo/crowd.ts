/**
 * The crowd that opens the sale. Each of its orders has its own connection, and all are sent at once.
 *
 * The buyers gather before the sale opens: they connect in small groups, and look at the stock. Thousands of connection
 * attempts at once would overflow the listen backlog, and the buyers would then wait for the kernel instead of the node.
 */
import { openFilesLimit } from '../../../components/balance/watchers.ts'
import { type Sender, singleSender } from '../load/request-senders.ts'
import { createTransport, type Transport } from '../load/transport.ts'

/** Fits into the listen backlog of macOS, which is 128 by default. */
const groupSize = 100
/** The file descriptors that a process needs besides the crowd's connections. */
const filesReserved = 200

export interface CrowdOptions {
  readonly urls: readonly string[]
  readonly size: number
  readonly requestTimeoutMs: number
  readonly signal: AbortSignal
}

export interface Crowd {
  /** The number of buyers that could connect. */
  readonly size: number
  /** Sends the orders with the indexes from 0 to `size - 1`. */
  readonly sender: Sender
  close(): Promise<void>
}

/** Returns the largest crowd that fits beside the other connections. A balancer needs two sockets per buyer, and a reserve. */
export function crowdSizeMax(connections: number, hasBalancer: boolean, openFiles = openFilesLimit()): number {
  return Math.max(0, Math.floor((openFiles - filesReserved) / (hasBalancer ? 3 : 1)) - connections)
}

/** Stops at the first group that cannot connect, because a machine has more limits than `crowdSizeMax` knows. */
export async function gatherCrowd({ urls, size: wanted, requestTimeoutMs, signal }: CrowdOptions): Promise<Crowd> {
  const groups: Transport[] = []
  let size = 0
  while (size < wanted && !signal.aborted) {
    const connections = Math.min(groupSize, wanted - size)
    const group = createTransport({ urls: [urls[groups.length % urls.length] as string], connections, requestTimeoutMs })
    const replies = await Promise.all(Array.from({ length: connections }, () => group.get('/queries/stock.left?sku=sku-1')))
    if (replies.some(({ status }) => status === 0 || status === 503)) {
      await group.close()
      break
    }
    groups.push(group)
    size += connections
  }
  const senders = groups.map((group) => singleSender(group, { command: 'order.buy' }))
  return {
    size,
    sender: {
      commandsMax: 1,
      send: (jobs, options) => (senders[Math.floor((jobs[0]?.index ?? 0) / groupSize)] as Sender).send(jobs, options),
    },
    close: async () => void (await Promise.all(groups.map((group) => group.close()))),
  }
}
