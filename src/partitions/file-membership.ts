/** The membership of a node whose partitions are SQLite files. Such a node is alone, and runs all partitions. */
import { type OpenAppOptions, singleNodeOperations } from '../cluster/open-app.ts'
import { homeFileOf } from '../home/file-locations.ts'
import type { DeclaredLayout } from '../home/partition-layout.ts'
import { openFileLayout } from '../home/sqlite/partition-layout.ts'
import type { Membership } from './contract.ts'
import { locationOf } from './partition-definition.ts'

/** Throws 'partitions-differ' or 'data-diverged'. */
export function fileMembership({ definition, dataDir, version }: OpenAppOptions, name: string, declared: DeclaredLayout): Membership {
  const { databases, home } = definition
  const indexes = Array.from({ length: declared.count }, (_, index) => index)
  const homeOf = (index?: number): string => homeFileOf({ ...locationOf({ dataDir, databases }, index), home }).path
  const layout = openFileLayout({ app: definition.name, home: homeOf(), homes: indexes.map((index) => homeOf(index)) }, declared)
  const { nodes, drain, reached } = singleNodeOperations(name, version)
  return {
    layout,
    self: { joined: 0, unreachable: [], isDraining: false },
    others: [],
    mayHaveUndeliveredCommands: false,
    open: async () => {},
    partition: (index) => ({ index, count: layout.count, generation: layout.generation }),
    keyOf: () => '',
    announce: () => {},
    problemOf: () => null,
    isSteady: () => true,
    nodes: async () => (await nodes()).map((node) => ({ ...node, partitions: indexes })),
    drain,
    reached,
    healthMetrics: async () => null,
    close: async () => {},
  }
}
