/**
 * Benchmarks an app that receives five times as many commands as it can commit. The commands come from ten tenants, and
 * one of these tenants sends most of them. Also measures the CPU cost of refusing a request.
 */
import { Pool } from 'undici'
import { endChild, forkChild, startNode } from '../embedded/child.ts'
import { load } from '../embedded/load.ts'
import { comparison, inLanes, type ContenderFactory, perSecond, recordLatencies, type Sample } from '../harness.ts'
import { type Sent, stream, write } from './stream.ts'

const app = new URL('./app.ts', import.meta.url)
/** The number of concurrent callers that keeps the app busy, while no caller waits for more than one batch. */
const busy = 64
const connections = 512
const times = 5
const tenants = 10
/** The length of the time windows in which recovery from an overload is checked, in milliseconds. */
const windowMs = 250

/**
 * Returns the tenant for a request number. Every tenant except tenant 0 sends its fair share of the app's capacity.
 * Tenant 0 is greedy, and sends all remaining requests.
 */
const greedy = (number: number): string => `tenant-${number % (tenants * times) < tenants - 1 ? (number % (tenants * times)) + 1 : 0}`
const alike = (number: number): string => `tenant-${number % tenants}`

const p99Of = (sent: readonly Sent[]): number => {
  const latencies = recordLatencies()
  for (const { ms, accepted } of sent) if (accepted) latencies.record(ms)
  return latencies.percentiles().p99Ms
}

const overload: ContenderFactory = async ({ directory, quick }) => {
  const { child, url } = await startNode(directory, { BENCH_TENANTS: '1' }, app)
  const server = new Pool(url, { connections })
  const seconds = quick ? 1 : 10
  return {
    async run(): Promise<Sample> {
      const commands = quick ? 1_000 : 10_000
      const peak = await perSecond(commands, () => inLanes(commands, busy, (number) => write(server, number, alike(number))))
      const calm = { perSecond: peak * 0.7, seconds, tenantOf: alike }
      const calmP99Ms = p99Of(await stream(server, calm))
      const offered = await stream(server, { perSecond: peak * times, seconds, tenantOf: greedy })
      const after = await stream(server, calm)
      const accepted = offered.filter((each) => each.accepted)
      const value = accepted.length / seconds
      return {
        value,
        p99Ms: p99Of(offered),
        ofPeak: value / peak,
        ofCalmP99: p99Of(offered) / calmP99Ms,
        ofFairShare: ofFairShare(offered),
        recoveryMs: recoveryMs(after, calmP99Ms * 2),
      }
    },
    async close() {
      await server.close()
      await endChild(child)
    },
  }
}

/**
 * Returns the fraction of its fair share that the worst-served tenant received, ignoring the greedy tenant. A tenant's
 * fair share is the number of commands that it sent, or a tenth of all accepted commands, whichever is less.
 */
function ofFairShare(sent: readonly Sent[]): number {
  const fair = sent.filter(({ accepted }) => accepted).length / tenants
  const got = Array.from({ length: tenants - 1 }, (_, index) => {
    const sentByTenant = sent.filter(({ tenant }) => tenant === `tenant-${index + 1}`)
    return sentByTenant.filter(({ accepted }) => accepted).length / Math.min(sentByTenant.length, fair)
  })
  return Math.min(...got)
}

/**
 * Returns how long the app took to recover from an overload. This is the end of the first time window in which 99% of
 * the commands were accepted and got a response within `msMax`.
 */
function recoveryMs(sent: readonly Sent[], msMax: number): number {
  for (let end = windowMs; ; end += windowMs) {
    const inWindow = sent.filter(({ dueMs }) => dueMs >= end - windowMs && dueMs < end)
    if (inWindow.length === 0) return end
    if (inWindow.filter(({ accepted, ms }) => accepted && ms <= msMax).length >= inWindow.length * 0.99) return end
  }
}

const connectionsOfCost = 64

const refusal: ContenderFactory = async ({ directory, quick }) => {
  const { child, url } = await startNode(directory, {}, app)
  const options = { url, route: '/commands/row.rare', connections: connectionsOfCost, seconds: quick ? 1 : 4, pid: child.pid as number }
  return { run: () => load({ ...options, refused: true }), close: () => endChild(child) }
}

const plainRoute: ContenderFactory = async ({ directory, quick }) => {
  const { child, message } = await forkChild<{ url: string }>('./fastify.ts', [directory])
  const options = { route: '/answer', connections: connectionsOfCost, seconds: quick ? 1 : 4, pid: child.pid as number }
  return { run: () => load({ ...options, url: message.url }), close: () => endChild(child) }
}

export const overloads = [
  comparison({
    unit: 'commands/s',
    contenders: { overload },
    figures: [
      { name: 'accepted rate at 5 times the write capacity', of: 'overload' },
      { name: '… relative to the peak rate', of: 'overload', take: 'ofPeak', unit: '×', goal: { atLeast: 0.9 } },
      { name: '… p99, relative to 70% load', of: 'overload', take: 'ofCalmP99', unit: '×', goal: { atMost: 2 } },
      {
        name: '… rate of other tenants next to a greedy tenant, relative to their fair share',
        of: 'overload',
        take: 'ofFairShare',
        unit: '×',
        goal: { atLeast: 0.9 },
      },
      { name: '… recovery time after the overload', of: 'overload', take: 'recoveryMs', unit: 'ms', goal: { atMost: 2_000 } },
    ],
  }),
  comparison({
    unit: 'requests/s',
    contenders: { refusal, answer: plainRoute },
    figures: [
      { name: 'refusals, 64 connections', of: 'refusal' },
      { name: '… CPU per refusal, relative to an empty route', ratio: ['refusal', 'answer'], take: 'edgeUs', goal: { atMost: 1.3 } },
    ],
  }),
]
