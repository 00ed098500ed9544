/** What may go wrong. A fault resolves when it is over. */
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
  /** The home of several nodes; for an app with one node, a server beside home. */
  readonly home: Postgres
  /** Those that the app uses. */
  readonly servers: readonly Postgres[]
  /** What the app has in a table, wherever that is. */
  readonly rowsOf: (database: 'counters' | 'steps', table: string) => Rows
  /** The commands that home keeps. */
  readonly backlog: () => Rows
  /** Servers of other things than the app's data, and who works with them. Most histories have none. */
  readonly components: readonly Component[]
  /** What happens outside of all machines. */
  readonly outside: Process
  readonly callers: readonly Caller[]
  readonly rules: Required<Rule>
  /** Lets callers send something soon. */
  readonly wakeCallers: () => void
}

export interface Fault {
  /** Where it happens: two faults are never at one place. */
  readonly at: 'node' | 'home' | 'beside'
  run(scene: SimulationContext, node: Node, random: Random): Promise<void>
}

/** Mostly short, and sometimes long, in milliseconds. */
export const randomDurationMs = (random: Random, maxMs: number): number => random.int(random.pick([100, 1_000, 4_000, maxMs]))

export const ownerOf = ({ nodes, home }: SimulationContext): Node | undefined =>
  nodes.length === 1 ? nodes[0] : nodes.find(({ name }) => name === home.table('headrace_home').get(1)?.['node'])
