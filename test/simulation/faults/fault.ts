/** Defines a fault that the simulation can inject. The promise that a fault returns resolves when the fault has ended. */
import type { Random } from '../../../dist/std/random.js'
import type { Node } from '../node.ts'
import type { Postgres } from '../postgres/server.ts'
import type { Component } from '../programs.ts'
import type { Rule } from '../rules/rule.ts'
import type { Caller } from '../workload/caller.ts'
import type { Process, World } from '../world.ts'

export type Rows = readonly Readonly<Record<string, unknown>>[]

export interface SimulationContext {
  readonly world: World
  readonly nodes: readonly Node[]
  /** The server that holds home if the app has several nodes. If the app has one node, this is a database server other than home. */
  readonly home: Postgres
  /** The database servers that the app uses. */
  readonly servers: readonly Postgres[]
  /** Returns the rows of one of the app's tables, whether the table is on a server or in a SQLite file. */
  readonly rowsOf: (database: 'counters' | 'steps', table: string) => Rows
  /** Returns the rows of one of Headrace's own tables in home. */
  readonly homeRows: (table: string) => Rows
  /** The servers for queues and sagas, and the programs that use them. Most simulation runs have none. */
  readonly components: readonly Component[]
  /** True if the rules of this run can tell which guarantees remain after a server has lost commits. */
  readonly mayLoseCommits: boolean
  /** A simulated process that belongs to no host. It runs the events that no fault may affect. */
  readonly outside: Process
  readonly callers: readonly Caller[]
  readonly rules: Required<Rule>
  /** Wakes idle callers, so that they send a request soon. */
  readonly wakeCallers: () => void
}

export interface Fault {
  /** The kind of target that the fault affects. A target never has two active faults at the same time. */
  readonly at: 'node' | 'server' | 'beside'
  /** True if the fault only asks a node to stop or to hand over. All other faults are *abrupt*. */
  readonly isGraceful?: boolean
  /** `node` and `server` are chosen at random. `server` is one of the app's database servers. */
  run(scene: SimulationContext, node: Node, random: Random, server: Postgres): Promise<void>
}

/** Returns a random duration in milliseconds. Most durations are short, and some are as long as `maxMs`. */
export const randomDurationMs = (random: Random, maxMs: number): number => random.int(random.pick([100, 1_000, 4_000, maxMs]))

/** Returns the node that owns home. If the app has partitions, returns the first node that owns one on the server 'home'. */
export function ownerOf({ nodes, home }: SimulationContext): Node | undefined {
  const owners = home.rows('headrace_home').map(({ node }) => node)
  return nodes.length === 1 ? nodes[0] : nodes.find(({ name }) => owners.includes(name))
}
