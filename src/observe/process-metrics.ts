/** What Node.js tells of the process: memory, CPU, the event loop. */
import { collectDefaultMetrics, type Metric, Registry } from 'prom-client'
import { countBusyTime } from './utilization.ts'

/** Made once: nothing can end the monitors that prom-client starts for them. */
let shared: Registry | undefined

export function addProcessMetrics(registry: Registry): void {
  if (shared === undefined) {
    shared = new Registry()
    collectDefaultMetrics({ register: shared })
  }
  for (const { name } of shared.getMetricsAsArray()) registry.registerMetric(shared.getSingleMetric(name) as Metric)
}

/** Makes what tells the metrics of the reader or the authenticator, as a JSON list that can be added to that of other processes. */
export function readerFigures(role: 'reader' | 'authenticator'): () => Promise<string> {
  const registry = new Registry()
  addProcessMetrics(registry)
  countBusyTime(registry, role)
  return async () => JSON.stringify(await registry.getMetricsAsJSON())
}
