/**
 * The metrics for alerts that only an edge can provide: its connections, its failed requests, and the state of its
 * owner while the owner does not respond.
 */
import { Gauge, type Registry, type RegistryContentType } from 'prom-client'
import { commitAgeGauge, hasOwnerGauge } from './health-metrics.ts'

/** An owner with a younger heartbeat is running, and is only too busy to respond. */
const heartbeatAgeMsMax = 2_000
/** Failures that are further apart than this belong to separate periods of failure. */
const gapMsMax = 15_000

/**
 * Registers a gauge for how long commands have kept failing, and returns the function to call on each failure. A
 * counter would not work. It cannot distinguish a single failure from continuous failures at every scrape interval, and
 * its sum drops when one of several edges responds late.
 */
export function createFailureTimer(registry: Registry, now: () => number = () => performance.now()): () => void {
  let first = Number.NEGATIVE_INFINITY
  let last = first
  new Gauge({
    name: 'headrace_http_failing_seconds',
    help: 'How long commands have kept getting a node error instead of an outcome. Errors caused by overload or a stop do not count.',
    registers: [registry],
    aggregator: 'max',
    collect() {
      this.set(now() - last > gapMsMax ? 0 : (last - first) / 1_000)
    },
  })
  return () => {
    const at = now()
    if (at - last > gapMsMax) first = at
    last = at
  }
}

/**
 * With several edges, the edge with the fewest free connections is reported, because each edge enforces its own limit.
 * A server without `maxConnections` gets no such gauges.
 */
export function addConnectionGauges(
  registry: Registry,
  server: { readonly maxConnections: number; getConnections(done: (error: Error | null, count: number) => void): void },
): void {
  if (!Number.isFinite(server.maxConnections)) return
  const common = { registers: [registry], aggregator: 'min' as const }
  const help = 'Maximum number of open connections per edge.'
  new Gauge({ name: 'headrace_http_connections_max', help, ...common }).set(server.maxConnections)
  new Gauge({
    name: 'headrace_http_connections_left',
    help: 'Connections that the fullest edge can still accept.',
    ...common,
    async collect() {
      const open = await new Promise<number>((resolve) => server.getConnections((error, count) => resolve(error === null ? count : 0)))
      this.set(server.maxConnections - open)
    },
  })
}

/** `heartbeat` is the owner's last batch heartbeat, or null if there is none. */
export function addUnresponsiveOwnerGauges(
  registry: Registry<RegistryContentType>,
  heartbeat: { readonly ageMs: number; readonly waitsForDisk: boolean } | null,
): void {
  const registers = [registry]
  new Gauge({ ...hasOwnerGauge, registers }).set(Number(heartbeat !== null && heartbeat.ageMs < heartbeatAgeMsMax))
  if (heartbeat?.waitsForDisk === true) new Gauge({ ...commitAgeGauge, registers }).set(heartbeat.ageMs / 1_000)
}
