/** Opens one partition in this process, as an ordinary app that accepts connections from the edges. */
import { sharesTables } from '../app/partitioning.ts'
import { type OpenAppOptions, openOnHome, type RunningApp } from '../cluster/open-app.ts'
import { forward } from '../link/forward.ts'
import { LinkServer } from '../link/server.ts'
import type { PartitionLaunch } from './contract.ts'
import { definitionOf } from './partition-definition.ts'

/** `options` are those of the whole app. `path` is the socket for the edges of this node. Throws if home cannot be opened. */
export async function openPartition(options: OpenAppOptions, launch: PartitionLaunch, path: string): Promise<RunningApp> {
  const { partition, key, isNodeStarting, mayResend } = launch
  const isShared = sharesTables(options.definition.databases)
  const app = await openOnHome(
    {
      ...options,
      ...definitionOf(options.definition, options.dataDir, partition),
      edges: { path, key, mayResend },
      // The agent stops this process when the layout changes.
      onLayoutChange: undefined,
      openLoader: () => options.openLoader(isShared ? undefined : partition.index),
    },
    // The agent has checked the tables on a server. A file does not exist until its partition has opened it.
    isNodeStarting && partition.schema === undefined && options.previousOwner === null,
  )
  // On a shared home, the node opens and closes the socket together with its ownership.
  if (partition.schema !== undefined) return app
  const server = await LinkServer.open(app, { ...options.links, at: { path } }).catch(async (error: unknown) => {
    await app.stop()
    throw error
  })
  return {
    ...forward(() => app),
    identity: app.identity,
    status: () => app.status(),
    flush: () => server.flush(),
    async stop() {
      try {
        await app.stop()
      } finally {
        await server.close()
      }
    },
  }
}
