/** Defines `headrace nodes`, which lists the nodes that share a home, and controls which nodes receive requests. */
import type { Command } from 'commander'
import { partitionsLabel } from '../../../operate/doctor/cluster-diagnostics.ts'
import { roleOf } from '../../../operate/nodes/inspect.ts'
import type { PartitionView } from '../../../link/partition-contract.ts'
import { formatCount, formatDuration } from '../../../std/text/format.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { addNodeOptions } from '../shell/node-flags.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { remoteNodes } from '../shell/remote-inspections.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

const help = `
The nodes of an app can share a home in PostgreSQL. Each node accepts any
request, and one node, the owner, applies the commands. --url can be any node.

If the app has partitions, each partition has its own owner, and is listed too.
Its skew is its rate divided by the mean rate, so 1.00 is an even share.

A draining node reports on /readyz that it should get no new requests. If it is
the owner, it hands that role to another node. It still serves any request that
reaches it.

Examples:
  headrace nodes
  headrace nodes drain web-1-k3f9        before you shut down its machine
  headrace nodes resume web-1-k3f9       send requests to the node again`

export function addNodes(program: Command): void {
  const group = program.command('nodes').description('nodes that share a home: list, drain, resume').addHelpText('after', help)
  addNodeOptions(group).action(wrapAction<RemoteOptions>(async ({ terminal, options }) => list(terminal, options)))
  for (const [action, description] of [
    ['drain', 'mark a node as not ready for new requests'],
    ['resume', 'mark a drained node as ready again'],
  ] as const) {
    addNodeOptions(group.command(action).description(description))
      .argument('<node>', "the node's name, as shown by headrace nodes")
      .action(wrapAction<RemoteOptions>(async ({ terminal, options, args }) => drainOrResume(terminal, options, action, args[0] ?? '')))
  }
}

async function list(terminal: Terminal, options: RemoteOptions): Promise<number> {
  const { nodes } = await remoteNodes(options).list()
  for (const node of nodes) terminal.printJson(node)
  const rows = nodes.map(({ name, state, version, silentMs, url, ...node }) => [
    name,
    state === 'gone' ? `gone for ${formatDuration(silentMs)}` : state,
    state === 'gone' ? '–' : roleOf(node),
    version,
    url ?? '–',
  ])
  for (const line of formatTable([['node', 'state', 'role', 'version', 'url'].map((each) => terminal.style('dim', each)), ...rows]))
    terminal.print(line)
  if (nodes.some(({ partitions }) => partitions !== undefined))
    printPartitions(terminal, (await remoteNodes(options).listPartitions()).partitions)
  return exitCodes.ok
}

function printPartitions(terminal: Terminal, partitions: readonly PartitionView[]): void {
  for (const partition of partitions) terminal.printJson(partition)
  const heading = ['partition', 'owner', 'state', 'backlog', 'per second', 'skew'].map((each) => terminal.style('dim', each))
  const rows = partitions.map(({ partition, owner, state, backlog, perSecond, skew }) => [
    String(partition),
    owner ?? '–',
    state,
    formatCount(backlog),
    formatCount(perSecond),
    skew?.toFixed(2) ?? '–',
  ])
  terminal.print()
  for (const line of formatTable([heading, ...rows], ['left', 'left', 'left', 'right', 'right', 'right'])) terminal.print(line)
  for (const [problem, same] of Map.groupBy(partitions, ({ problem }) => problem)) {
    if (problem === null) continue
    terminal.print()
    terminal.print(`${partitionsLabel(same.map(({ partition }) => partition))}: ${problem}`)
  }
}

async function drainOrResume(terminal: Terminal, options: RemoteOptions, action: 'drain' | 'resume', node: string): Promise<number> {
  terminal.printJson(await remoteNodes(options).act(action, node))
  terminal.print(
    action === 'drain' ? `${node} is draining. Balancers that check /readyz send it no new requests.` : `${node} accepts requests.`,
  )
  return exitCodes.ok
}
