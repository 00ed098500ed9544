/** A live line for each of several nodes: how many requests it answers, and its part. */
import type { NodeStatus } from '../../link/contract.ts'
import { formatCount } from '../../std/text/format.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { samplesIn } from '../shell/prometheus-text.ts'
import { rateMeter } from '../shell/progress.ts'
import { askNode } from '../shell/node-requests.ts'
import { table, type Terminal } from '../shell/terminal.ts'
import type { SaleNodes } from './sale-nodes.ts'

const lookMs = 500

export interface NodeLines {
  read(): readonly string[]
  stop(): void
}

/** Asks the nodes now and then, while somebody watches. */
export function showNodes(terminal: Terminal, nodes: SaleNodes): NodeLines {
  if (!terminal.live || nodes.all.length === 1) return { read: () => [], stop: () => {} }
  let known: readonly NodeStatus[] = []
  const answered = new Map<string, number>()
  const life = new Lifetime()
  life.every(lookMs, 'busy', async () => {
    const requests = nodes.all.map(async ({ name, url }) => answered.set(name, await requestsOf(url)))
    const [seen] = await Promise.all([nodes.look(), Promise.all(requests)])
    known = seen
  })
  const rates = new Map(nodes.all.map(({ name }) => [name, rateMeter()]))
  return {
    read: () =>
      table(
        nodes.all.map(({ name, running }) => [
          terminal.style('dim', name),
          `${formatCount(rates.get(name)?.(answered.get(name) ?? 0) ?? 0)}/s`,
          running ? partOf(known.find((node) => node.name === name)) : terminal.style('yellow', 'down'),
        ]),
        ['left', 'right'],
      ),
    stop: () => life.end(),
  }
}

/** How many requests a node has answered; none while it does not tell. */
async function requestsOf(url: string): Promise<number> {
  const reply = await askNode({ url }, 'GET', '/metrics').catch(() => null)
  const samples = reply?.status === 200 ? samplesIn(reply.text, 'headrace_http_requests_total') : []
  return samples.reduce((sum, { value }) => sum + value, 0)
}

function partOf(node: NodeStatus | undefined): string {
  if (node === undefined || node.state === 'gone') return 'starting'
  const part = node.owner ? `owner, epoch ${node.epoch}` : 'standby'
  return node.state === 'draining' ? `${part}, draining` : part
}
