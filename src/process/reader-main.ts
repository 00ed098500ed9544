/** The process of the reader or of the authenticator: runs queries, or the check of `identify`, where they cannot block the owner. */
import { rmSync } from 'node:fs'
import { readerFigures } from '../observe/process-metrics.ts'
import { leaveWarningsOfOpenFiles } from '../std/os/permission-warnings.ts'
import { type AppOrder, loadOrdered } from './launch-config.ts'
import { obey, strayRejections } from './child-runtime.ts'
import type { NodePaths, ReaderRole } from './paths.ts'
import { openReader } from './reader.ts'
import { SignWriter } from './heartbeat-file.ts'

export interface ReaderOrder extends AppOrder {
  readonly paths: NodePaths
  readonly role: ReaderRole
}

obey<ReaderOrder>(async (order, { logFrom }) => {
  leaveWarningsOfOpenFiles()
  const { paths, role, queue: _, ...app } = order
  const { definition, dataDir } = await loadOrdered(app)
  logFrom(definition.name)
  strayRejections(definition.name)
  const { socket, signs } = paths.readers[role]
  rmSync(socket, { force: true })
  // The timeout of a query must not extend the time for which the authenticator may hang.
  const served = role === 'reader' ? definition : { ...definition, queries: new Map() }
  return openReader({ definition: served, dataDir, path: socket, signs: new SignWriter(signs), figures: readerFigures(role) })
})
