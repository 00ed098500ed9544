/** Defines `headrace nodes`, which lists the nodes that share a home, and controls which nodes receive requests. */
import { type Command, Option } from 'commander'
import type { NodeStatus } from '../../link/contract.ts'
import { formatDuration } from '../../std/text/format.ts'
import { wrapAction } from '../shell/subcommand-runner.ts'
import { exitCodes, exitCodesHelp } from '../shell/exit-codes.ts'
import { parseAddress } from '../shell/flags.ts'
import { requestNodeJson, defaultUrl, type RemoteOptions } from '../shell/node-requests.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

const help = `
The nodes of an app can share one PostgreSQL database. Each node accepts any
request, and one node, the owner, applies the commands. --url can be any node.

A draining node reports on /readyz that it should get no new requests. If it is
the owner, it hands that role to another node. It still serves any request that
reaches it.

Examples:
  headrace nodes
  headrace nodes drain web-1-k3f9        before you shut down its machine
  headrace nodes resume web-1-k3f9       send requests to the node again
${exitCodesHelp}`

export function addNodes(program: Command): void {
  const group = addNodeOptions(program.command('nodes').description('nodes that share a home: list, drain, resume'))
    .addHelpText('after', help)
    .action(wrapAction<RemoteOptions>(async ({ terminal, options }) => list(terminal, options)))
  for (const [action, description] of [
    ['drain', 'mark a node as not ready for new requests'],
    ['resume', 'mark a drained node as ready again'],
  ] as const) {
    addNodeOptions(group.command(action).description(description))
      .argument('<node>', "the node's name, as shown by headrace nodes")
      .action(wrapAction<RemoteOptions>(async ({ terminal, options, args }) => drainOrResume(terminal, options, action, args[0] ?? '')))
  }
}

function addNodeOptions(command: Command): Command {
  return command
    .addOption(new Option('--url <address>', 'address of the node').env('HEADRACE_URL').default(defaultUrl).argParser(parseAddress))
    .addOption(new Option('--admin-token <token>', 'the admin token that the node was started with').env('HEADRACE_ADMIN_TOKEN'))
    .option('--json', 'print JSON to stdout, one object per line')
}

async function list(terminal: Terminal, options: RemoteOptions): Promise<number> {
  const { nodes } = await requestNodeJson<{ nodes: NodeStatus[] }>(options, 'GET', '/admin/nodes')
  for (const node of nodes) terminal.printJson(node)
  const rows = nodes.map(({ name, state, owner, epoch, version, silentMs, url }) => [
    name,
    state === 'gone' ? `gone for ${formatDuration(silentMs)}` : state,
    state === 'gone' ? '–' : formatRole({ owner, epoch }),
    version,
    url ?? '–',
  ])
  for (const line of formatTable([['node', 'state', 'role', 'version', 'url'].map((each) => terminal.style('dim', each)), ...rows]))
    terminal.print(line)
  return exitCodes.ok
}

/**
 * Formats a node's role. The node's `lag` is deliberately not shown, because a standby has no copy of the data that
 * could fall behind. A standby has only cached query results, and checks that they are current before it serves them.
 */
function formatRole({ owner, epoch }: Pick<NodeStatus, 'owner' | 'epoch'>): string {
  if (!owner) return 'standby'
  return epoch === null ? 'owner' : `owner, epoch ${epoch}`
}

async function drainOrResume(terminal: Terminal, options: RemoteOptions, action: 'drain' | 'resume', node: string): Promise<number> {
  const response = await requestNodeJson<object>(options, 'POST', `/admin/nodes/${encodeURIComponent(node)}/${action}`)
  terminal.printJson(response)
  terminal.print(
    action === 'drain' ? `${node} is draining. Balancers that check /readyz send it no new requests.` : `${node} accepts requests.`,
  )
  return exitCodes.ok
}
