/** `headrace nodes`: the nodes on one home, and which of them takes requests. */
import { type Command, Option } from 'commander'
import type { NodeStatus } from '../../link/contract.ts'
import { formatDuration } from '../../std/text/format.ts'
import { act } from '../shell/action.ts'
import { exitCodes, exitCodesHelp } from '../shell/exit-codes.ts'
import { address } from '../shell/flags.ts'
import { askNodeJson, defaultUrl, type RemoteOptions } from '../shell/node-requests.ts'
import { table, type Terminal } from '../shell/terminal.ts'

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
  const group = connected(program.command('nodes').description('nodes that share a home: list, drain, resume'))
    .addHelpText('after', help)
    .action(act<RemoteOptions>(async ({ terminal, options }) => list(terminal, options)))
  for (const [verb, about] of [
    ['drain', 'mark a node as not ready for new requests'],
    ['resume', 'mark a drained node as ready again'],
  ] as const) {
    connected(group.command(verb).description(about))
      .argument('<node>', "the node's name, as shown by headrace nodes")
      .action(act<RemoteOptions>(async ({ terminal, options, words }) => change(terminal, options, verb, words[0] ?? '')))
  }
}

function connected(command: Command): Command {
  return command
    .addOption(new Option('--url <address>', 'address of the node').env('HEADRACE_URL').default(defaultUrl).argParser(address))
    .addOption(new Option('--admin-token <token>', 'the admin token that the node was started with').env('HEADRACE_ADMIN_TOKEN'))
    .option('--json', 'print JSON to stdout, one object per line')
}

async function list(terminal: Terminal, options: RemoteOptions): Promise<number> {
  const { nodes } = await askNodeJson<{ nodes: NodeStatus[] }>(options, 'GET', '/admin/nodes')
  for (const node of nodes) terminal.document(node)
  const rows = nodes.map(({ name, state, owner, epoch, version, silentMs, url }) => [
    name,
    state === 'gone' ? `gone for ${formatDuration(silentMs)}` : state,
    state === 'gone' ? '–' : partOf({ owner, epoch }),
    version,
    url ?? '–',
  ])
  for (const line of table([['node', 'state', 'role', 'version', 'url'].map((each) => terminal.style('dim', each)), ...rows]))
    terminal.print(line)
  return exitCodes.ok
}

/** Nothing of `lag`: a node that stands by has no copy of the data that could be behind, only cached answers, which it checks first. */
function partOf({ owner, epoch }: Pick<NodeStatus, 'owner' | 'epoch'>): string {
  if (!owner) return 'standby'
  return epoch === null ? 'owner' : `owner, epoch ${epoch}`
}

async function change(terminal: Terminal, options: RemoteOptions, verb: 'drain' | 'resume', node: string): Promise<number> {
  const answer = await askNodeJson<object>(options, 'POST', `/admin/nodes/${encodeURIComponent(node)}/${verb}`)
  terminal.document(answer)
  terminal.print(
    verb === 'drain' ? `${node} is draining. Balancers that check /readyz send it no new requests.` : `${node} accepts requests.`,
  )
  return exitCodes.ok
}
