/** The process of one of several edges: speaks HTTP on the port of the node, and sends everything on to its owner. */
import { edgeTable, serverTable } from '../../edge/options.ts'
import { linkTo } from '../../process/node-processes.ts'
import { runAsChild } from '../../process/child-runtime.ts'
import type { NodePaths } from '../../process/paths.ts'
import { readLastHeartbeat } from '../../process/heartbeat-file.ts'
import { serveEdge } from './edge-server.ts'
import { createLogger, type ServerFlags } from './server-flags.ts'

export interface EdgeLaunchConfig {
  readonly paths: NodePaths
  readonly flags: ServerFlags
  /** How many edges share the limits of the node. */
  readonly edges: number
}

/** Limits that count what is open at once: each edge has its share. */
const sharedLimits = {
  bulkRequestsMax: edgeTable.bulkRequestsMax,
  eventStreamsMax: edgeTable.eventStreamsMax,
  connectionsMax: serverTable.connectionsMax,
}

runAsChild<EdgeLaunchConfig>(async ({ paths, flags, edges }) => {
  const shares = Object.entries(sharedLimits).map(([name, { default: value }]) => [name, Math.ceil(Number(flags[name] ?? value) / edges)])
  const link = linkTo(paths)
  const { limits } = await link.describe()
  const server = await serveEdge(
    {
      link,
      apart: true,
      limits,
      load: async () => {},
      start: async () => {},
      // The owner stops when all edges have.
      stop: async () => {},
      release: async () => link.close(),
      // The process that started the edges tells.
      listens: () => {},
      ownerSign: () => readLastHeartbeat(paths.batchSigns),
      counts: (figures) => {
        link.metrics = figures
      },
    },
    { ...flags, ...Object.fromEntries(shares) },
    await createLogger(flags),
  )
  return { url: server.url, operationsUrl: server.operationsUrl, stop: () => server.close() }
})
