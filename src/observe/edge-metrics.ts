/** What only an edge can tell for alerts: its connections, its failures, and how its owner stands while that does not answer. */
import type { Server } from 'node:net'
import { Gauge, type Registry, type RegistryContentType } from 'prom-client'
import { commitAgeGauge, hasOwnerGauge } from './health-metrics.ts'

/** An owner whose last sign is younger is at work, and only too busy to answer, in milliseconds. */
const heartbeatAgeMsMax = 2_000
/** Failures with a longer gap between them do not belong together, in milliseconds. */
const gapMsMax = 15_000

/**
 * Returns what to call at each failure. A counter would not do: it cannot tell one failure from many at every
 * interval of scrapes, and its sum falls when one of several edges answers late.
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

/** Of several edges the fullest counts: each refuses by itself. A server without `maxConnections` has no such metrics. */
export function addConnectionGauges(registry: Registry, server: Server): void {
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

/** `heartbeat` is the last that the owner gave of its batches; null when there is none. */
export function addUnresponsiveOwnerGauges(
  registry: Registry<RegistryContentType>,
  heartbeat: { readonly ageMs: number; readonly waitsForDisk: boolean } | null,
): void {
  const registers = [registry]
  new Gauge({ ...hasOwnerGauge, registers }).set(Number(heartbeat !== null && heartbeat.ageMs < heartbeatAgeMsMax))
  if (heartbeat?.waitsForDisk === true) new Gauge({ ...commitAgeGauge, registers }).set(heartbeat.ageMs / 1_000)
}
