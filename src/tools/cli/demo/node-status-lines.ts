/** Shows a live status line for each node when the demo has several nodes. The line contains the node's request rate and its role. */
import type { NodeStatus } from '../../../link/contract.ts'
import { roleOf } from '../../../operate/nodes/inspect.ts'
import { formatCount } from '../../../std/text/format.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { parseSamples } from '../shell/prometheus-text.ts'
import { rateMeter } from '../shell/progress.ts'
import { requestNode } from '../shell/node-requests.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'
import type { SaleNodes } from './sale-nodes.ts'

const pollMs = 500

export interface NodeStatusLines {
  read(): readonly string[]
  stop(): void
}

/** Does nothing unless the terminal is interactive and there are several nodes. */
export function startNodeStatusLines(terminal: Terminal, nodes: SaleNodes): NodeStatusLines {
  if (!terminal.isInteractive || nodes.all.length === 1) return { read: () => [], stop: () => {} }
  let statuses: readonly NodeStatus[] = []
  const requestCounts = new Map<string, number>()
  const lifetime = new Lifetime()
  lifetime.every(pollMs, 'busy', async () => {
    const requests = nodes.all.map(async ({ name, url }) => requestCounts.set(name, await fetchRequestCount(url)))
    const [latest] = await Promise.all([nodes.fetchStatuses(), Promise.all(requests)])
    statuses = latest
  })
  const rates = new Map(nodes.all.map(({ name }) => [name, rateMeter()]))
  return {
    read: () =>
      formatTable(
        nodes.all.map(({ name, running }) => [
          terminal.style('dim', name),
          `${formatCount(rates.get(name)?.(requestCounts.get(name) ?? 0) ?? 0)}/s`,
          running ? formatRole(statuses.find((node) => node.name === name)) : terminal.style('yellow', 'down'),
        ]),
        ['left', 'right'],
      ),
    stop: () => lifetime.end(),
  }
}

/** Returns 0 if the node's metrics are unavailable. */
async function fetchRequestCount(url: string): Promise<number> {
  const reply = await requestNode({ url }, 'GET', '/metrics').catch(() => null)
  const samples = reply?.status === 200 ? parseSamples(reply.text, 'headrace_http_requests_total') : []
  return samples.reduce((sum, { value }) => sum + value, 0)
}

function formatRole(node: NodeStatus | undefined): string {
  if (node === undefined || node.state === 'gone') return 'starting'
  return node.state === 'draining' ? `${roleOf(node)}, draining` : roleOf(node)
}
