/**
 * The entry point of an edge process in a node that has several edges. The process serves HTTP on the node's port, and
 * forwards the requests to the node's owner.
 */
import { edgeTable } from '../../../app/http-limits.ts'
import { StopDeadline } from '../../../link/stop-deadline.ts'
import { linkTo } from '../../../process/node-processes.ts'
import { runAsChild } from '../../../process/child-runtime.ts'
import type { NodePaths } from '../../../process/paths.ts'
import { readLastHeartbeat } from '../../../process/heartbeat-file.ts'
import { serveEdge } from './edge-server.ts'
import { createLogger, type ServerFlags } from './server-flags.ts'

export interface EdgeLaunchConfig {
  readonly paths: NodePaths
  readonly flags: ServerFlags
  /** The number of edge processes among which the node's limits are divided. */
  readonly edges: number
}

/** The limits on concurrently open requests, streams and connections. Each edge gets an equal share of these limits. */
const sharedLimits = {
  bulkRequestsMax: edgeTable.bulkRequestsMax,
  eventStreamsMax: edgeTable.eventStreamsMax,
  watchersMax: edgeTable.watchersMax,
  // The system spreads a burst of connections unevenly, so a share of the default would refuse a crowd that the node can serve.
  connectionsMax: { default: undefined },
}

runAsChild<EdgeLaunchConfig>(async ({ paths, flags, edges }) => {
  const shares = Object.entries(sharedLimits).flatMap(([name, { default: value }]) => {
    const total = flags[name] ?? value
    return total === undefined ? [] : [[name, Math.ceil(Number(total) / edges)]]
  })
  const link = linkTo(paths)
  const { limits } = await link.describe()
  const stopDeadline = new StopDeadline(() => limits.stopTimeoutMs)
  const server = await serveEdge(
    {
      link,
      apart: true,
      limits,
      stopDeadline,
      load: async () => {},
      start: async () => {},
      // The parent process stops the owner.
      stop: async () => {},
      release: async () => link.close(),
      // The parent process reports the node's address.
      listens: () => {},
      ownerSign: () => readLastHeartbeat(paths.batchHeartbeatFile),
      counts: (figures) => {
        link.metrics = figures
      },
    },
    { ...flags, ...Object.fromEntries(shares) },
    await createLogger(flags),
  )
  return { url: server.url, operationsUrl: server.operationsUrl, stopDeadline, stop: () => server.close() }
})
