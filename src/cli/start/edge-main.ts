/** The process of one of several edges: speaks HTTP on the port of the node, and sends everything on to its owner. */
import { edgeTable, serverTable } from '../../edge/options.ts'
import { linkTo } from '../../process/node-processes.ts'
import { obey } from '../../process/child-runtime.ts'
import type { NodePaths } from '../../process/paths.ts'
import { lastSign } from '../../process/heartbeat-file.ts'
import { serveEdge } from './edge-server.ts'
import { logOf, type ServerFlags } from './server-flags.ts'

export interface EdgeOrder {
  readonly paths: NodePaths
  readonly flags: ServerFlags
  /** How many edges share the limits of the node. */
  readonly edges: number
}

/** Limits that count what is open at once: each edge has its share. */
const shared = {
  bulkRequestsMax: edgeTable.bulkRequestsMax,
  eventStreamsMax: edgeTable.eventStreamsMax,
  connectionsMax: serverTable.connectionsMax,
}

obey<EdgeOrder>(async ({ paths, flags, edges }) => {
  const shares = Object.entries(shared).map(([name, { default: value }]) => [name, Math.ceil(Number(flags[name] ?? value) / edges)])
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
      ownerSign: () => lastSign(paths.batchSigns),
      counts: (figures) => {
        link.figures = figures
      },
    },
    { ...flags, ...Object.fromEntries(shares) },
    await logOf(flags),
  )
  return { url: server.url, operationsUrl: server.operationsUrl, stop: () => server.close() }
})
