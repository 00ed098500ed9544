/**
 * The entry point of the reader and authenticator processes. They run queries and the app's `identify` check in
 * separate processes, so that this code cannot block the owner.
 */
import { rmSync } from 'node:fs'
import { createMetricsCollector } from '../operate/observe/process-metrics.ts'
import { runWarmUps } from '../std/async/warm-ups.ts'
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
  if (role === 'reader') await runWarmUps()
  const { socket, heartbeatFile } = paths.readers[role]
  rmSync(socket, { force: true })
  // The authenticator gets no queries, because a long query timeout would delay the detection of a hung authenticator.
  const served = role === 'reader' ? definition : { ...definition, queries: new Map() }
  return openReader({
    definition: served,
    dataDir,
    path: socket,
    heartbeats: new HeartbeatWriter(heartbeatFile),
    metrics: createMetricsCollector(role),
  })
})
