/** Opens an app in this process: as the agent of a node if the app has partitions, and otherwise as its owner or a standby. */
import { checkPartitionable } from '../app/partitioning.ts'
import { type OpenAppOptions, openApp, type RunningApp } from '../cluster/open-app.ts'
import { homeFileOf, homeServerOf } from '../home/file-locations.ts'
import { withConnectionBudgets } from '../home/node-connections.ts'
import { refusePartitionedFiles } from '../home/sqlite/partition-layout.ts'
import { announceSchedules } from '../owner/follow-ups/app-schedules.ts'
import { announceConnections } from '../operate/doctor/connection-limits.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { StartPartition } from './contract.ts'

export interface OpenNodeOptions extends OpenAppOptions {
  readonly startPartition: StartPartition
}

/** Throws the errors of `openApp`, 'partitions-differ', or 'app-invalid' if the app uses a feature that partitions do not support. */
export async function openNode(options: OpenNodeOptions): Promise<RunningApp> {
  const { definition, previousOwner, now = Date.now } = options
  const node = await openAppOrAgent(options)
  if (previousOwner !== null) return node
  announceConnections(definition, (await node.describe()).layout?.count ?? null)
  announceSchedules(definition, now())
  return node
}

async function openAppOrAgent({ startPartition, ...options }: OpenNodeOptions): Promise<RunningApp> {
  const { definition, dataDir } = options
  const limitedTo = (part: 'agent' | 'owner', partitions: number | null): OpenAppOptions => ({
    ...options,
    definition: { ...definition, databases: withConnectionBudgets(definition.databases, partitions, part) },
  })
  if ((definition.partitions ?? 1) === 1) {
    if (homeServerOf(definition) === undefined) refusePartitionedFiles(homeFileOf({ ...definition, dataDir }).path, definition.name)
    try {
      return await openApp(limitedTo('owner', null))
    } catch (error) {
      // `headrace partitions set` has given the app partitions, and the app's file does not say so yet.
      const hasRules = [...definition.commands.values()].some(({ options }) => options.partitionBy !== undefined)
      if (!HeadraceError.is(error) || error.code !== 'home-sealed' || !hasRules) throw error
    }
  }
  checkPartitionable(definition)
  // Apps without partitions do not load the agent.
  return (await import('./agent.ts')).Agent.open(limitedTo('agent', definition.partitions ?? 1), startPartition)
}
