/** Formats the result of the flash sale, as text for people and as a JSON summary for programs. */
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { consoleCommand, signInLink } from '../console/sign-in-link.ts'
import { curlCommand } from '../start/curl-examples.ts'
import { formatCents, formatTable, type Terminal } from '../shell/terminal.ts'
import type { FlashSaleOptions, FlashSaleResult } from './flash-sale.ts'
import type { Kill } from './node-killer.ts'
import type { NodeProcess } from './node-process.ts'
import { adminAccess, type SaleNodes } from './sale-nodes.ts'

export function toJsonSummary(result: FlashSaleResult): Readonly<Record<string, unknown>> {
  const { verdict, load, crowd, nodes, kills, restarted, databaseKills, queueKills, plan, throughputBetweenKills } = result
  const { ok, accepted, rejected, sold, lost, duplicated, oversold, halfWritten } = verdict
  return {
    ok,
    orders: plan.orders,
    accepted,
    rejected,
    sold,
    lost,
    duplicated,
    oversold,
    halfWritten,
    crowd: { orders: crowd.orders, lastWaitMs: Math.round(crowd.lastWaitMs) },
    nodes: nodes.all.length,
    ...(result.partitions.length === 0 ? {} : { partitions: result.partitions }),
    kills: kills.length,
    ownersKilled: nodes.ownersKilled,
    restarted,
    databaseKills: databaseKills.length,
    queueKills: queueKills.length,
    throughput: Math.round(load.throughput),
    throughputBetweenKills: throughputBetweenKills === null ? null : Math.round(throughputBetweenKills),
    p50Ms: load.latencyMs.p50,
    p99Ms: load.latencyMs.p99,
    maxMs: load.latencyMs.max,
    seed: plan.seed,
    unanswered: verdict.unanswered,
    unexpected: verdict.unexpected,
    disordered: verdict.disordered,
    wronglyRejected: verdict.wronglyRejected,
    revenue: verdict.revenue,
    rejections: load.answers.rejected,
    repeats: load.repeats,
    retries: load.retries,
    downMs: kills.map((kill) => Math.round(kill.downMs)),
    elapsedMs: Math.round(load.elapsedMs),
    checks: verdict.checks,
  }
}

export function printVerdict(
  terminal: Terminal,
  { verdict, load, crowd, throughputBetweenKills, kills, databaseKills, queueKills, plan, nodes, partitions }: FlashSaleResult,
  options: FlashSaleOptions,
): void {
  const dim = (text: string): string => terminal.style('dim', text)
  const rejections = Object.entries(load.answers.rejected).map(([code, value]) => `${formatCount(value)} ${code}`)
  const retries = Object.values(load.retries).reduce((sum, value) => sum + value, 0)
  const wasKilled = kills.length + databaseKills.length + queueKills.length > 0
  const overall = `${formatCount(load.throughput)} orders/s; p50 ${formatDuration(load.latencyMs.p50)}, p99 ${formatDuration(load.latencyMs.p99)}${wasKilled ? ', restarts included' : ''}`
  const speeds =
    wasKilled && throughputBetweenKills !== null
      ? [
          ['speed', `${formatCount(throughputBetweenKills)} orders/s between the kills`],
          ['overall', overall],
        ]
      : [['speed', overall]]
  const rows = [
    ['answers', [`${formatCount(verdict.accepted)} accepted`, ...rejections].join(', ')],
    ['sold', `${pluralize(verdict.sold, 'unit')} for ${formatCents(verdict.revenue)}`],
    ...(crowd.orders === 0
      ? []
      : [['crowd', `${pluralize(crowd.orders, 'order')} at once; the last buyer waited ${formatDuration(crowd.lastWaitMs)}`]]),
    ...speeds,
    ['repeats', `${pluralize(load.repeats.sent, 'order')} sent twice with the same Idempotency-Key`],
  ]
  const formatKills = (list: readonly Kill[]): string =>
    `${pluralize(list.length, 'SIGKILL')}, back after ${formatDuration(Math.max(...list.map((kill) => kill.downMs)))} at most`
  if (kills.length > 0) rows.push(['kills', `${formatKills(kills)}; ${formatCount(retries)} requests resent`])
  if (databaseKills.length > 0) rows.push(['databases', formatKills(databaseKills)])
  if (queueKills.length > 0) rows.push(['queue', formatKills(queueKills)])
  for (const { partition, orders, nodeBefore, nodeAfter } of partitions) {
    const place = nodeBefore === nodeAfter ? `on ${nodeAfter}` : `first on ${nodeBefore}, now on ${nodeAfter}`
    rows.push([`partition ${partition}`, `${pluralize(orders, 'order')}, ${place}`])
  }
  terminal.print()
  for (const line of formatTable(rows.map(([name = '', value = '']) => [dim(name), value]))) terminal.print(line)

  terminal.print()
  terminal.print(
    verdict.ok
      ? terminal.style('green', terminal.style('bold', 'Verdict: it all adds up'))
      : terminal.style('red', terminal.style('bold', 'Verdict: it does not add up')),
  )
  const mark = (ok: boolean): string => (ok ? terminal.style('green', '✓') : terminal.style('red', '✗'))
  const lines = formatTable(verdict.checks.map((check) => [mark(check.ok), check.name, dim(check.found)]))
  verdict.checks.forEach((check, index) => {
    terminal.print(lines[index])
    if (!check.ok && check.examples.length > 0) terminal.print(`       ${check.examples.join(', ')}`)
  })
  if (!verdict.ok) {
    terminal.print()
    terminal.print(`The databases are kept in ${options.dataDir} (${formatProcesses(nodes)}). Repeat this run with --seed ${plan.seed}.`)
  }
}

export function formatProcesses({ all }: SaleNodes): string {
  const pids = all.map(({ pid }) => pid).join(', ')
  return all.length === 1 ? `process ${pids}` : `processes ${pids}`
}

/** The examples use a new SKU, and the richest buyer of the sale. */
export function printCurlExamples(terminal: Terminal, { nodes, balancer, state }: FlashSaleResult): void {
  const dim = (text: string): string => terminal.style('dim', text)
  const item = 'shoe'
  const buyer = [...state.wallets].sort(([, a], [, b]) => b.balance - a.balance)[0]?.[0] ?? 'buyer-1'
  terminal.print()
  const urls = balancer === null ? nodes.urls : [balancer.url]
  const url = urls[0] as string
  const urlList = urls.map((each) => terminal.style('cyan', each)).join(', ')
  terminal.print(`The ${nodes.all.length === 1 ? 'server is' : 'nodes are'} still up at ${urlList}. Try, in another terminal:`)
  const examples: readonly (readonly [string, readonly string[]])[] = [
    ['new stock', curlCommand(url, 'stock.put', 'more-1', JSON.stringify({ sku: item, price: 500, remaining: 10 }))],
    [
      'an order; run it twice: same response, sold once',
      curlCommand(url, 'order.buy', 'mine-1', JSON.stringify({ sku: item, buyer, quantity: 2 })),
    ],
    ['the remaining stock', [`curl '${url}/queries/stock.left?sku=${item}'`]],
    ["the order's outcome", [`curl ${url}/outcomes/order.buy/mine-1`]],
    ['all routes', [`curl ${url}/openapi.json`]],
    ...(nodes.all.length === 1 ? [] : ([['which node applies the orders', [`npx headrace nodes --url ${nodes.urls[0]}`]]] as const)),
  ]
  for (const [description, lines] of examples) {
    terminal.print()
    terminal.print(`  ${dim(`# ${description}`)}`)
    for (const line of lines) terminal.print(`  ${line}`)
  }
}

/** The link that signs in is a secret, so it is printed only to a terminal. */
export async function printConsole(
  terminal: Terminal,
  { all }: SaleNodes,
  { hasOrders, hasDeadLetter }: { readonly hasOrders: boolean; readonly hasDeadLetter: boolean },
): Promise<void> {
  const node = all[0] as NodeProcess
  const isWatched = process.stdout.isTTY && (!terminal.json || terminal.isInteractive)
  const link = isWatched ? await signInLink(adminAccess(node)).catch(() => null) : null
  terminal.print()
  terminal.print(terminal.style('bold', 'Watch the app in the console:'))
  terminal.print()
  terminal.print(`  ${terminal.style('cyan', link ?? `${node.url}/console/`)}`)
  terminal.print()
  terminal.print(`${link === null ? 'To sign in' : 'If the link has expired'}, run: ${consoleCommand(node.url)}`)
  if (hasOrders) terminal.print('Shoppers keep sending a few dozen orders a second, for an hour.')
  if (hasDeadLetter) terminal.print('One delivery has failed. Find it among the dead letters, and redrive it.')
  terminal.print()
  terminal.print(terminal.style('dim', `Ctrl-C stops the ${all.length === 1 ? 'server' : 'nodes'}.`))
}
