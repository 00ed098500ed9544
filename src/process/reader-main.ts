/** The process of the reader or of the authenticator: runs queries, or the check of `identify`, where they cannot block the owner. */
import { rmSync } from 'node:fs'
import { createMetricsCollector } from '../observe/process-metrics.ts'
import { suppressPermissionWarnings } from '../std/os/permission-warnings.ts'
import { type LaunchConfig, loadConfiguredApp } from './launch-config.ts'
import { runAsChild, handleUnhandledRejections } from './child-runtime.ts'
import type { NodePaths, ReaderRole } from './paths.ts'
import { openReader } from './reader.ts'
import { HeartbeatWriter } from './heartbeat-file.ts'

export interface ReaderConfig extends LaunchConfig {
  readonly paths: NodePaths
  readonly role: ReaderRole
}

runAsChild<ReaderConfig>(async (config, { forwardLogs }) => {
  suppressPermissionWarnings()
  const { paths, role, queue: _, ...app } = config
  const { definition, dataDir } = await loadConfiguredApp(app)
  forwardLogs(definition.name)
  handleUnhandledRejections(definition.name)
  const { socket, signs: heartbeatFile } = paths.readers[role]
  rmSync(socket, { force: true })
  // The timeout of a query must not extend the time for which the authenticator may hang.
  const served = role === 'reader' ? definition : { ...definition, queries: new Map() }
  return openReader({
    definition: served,
    dataDir,
    path: socket,
    heartbeats: new HeartbeatWriter(heartbeatFile),
    metrics: createMetricsCollector(role),
  })
})
