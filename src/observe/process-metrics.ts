/** What Node.js tells of the process: memory, CPU, the event loop. */
import { collectDefaultMetrics, type Metric, Registry } from 'prom-client'

/** Made once: nothing can end the monitors that prom-client starts for them. */
let shared: Registry | undefined

export function addProcessMetrics(registry: Registry): void {
  if (shared === undefined) {
    shared = new Registry()
    collectDefaultMetrics({ register: shared })
  }
  for (const { name } of shared.getMetricsAsArray()) registry.registerMetric(shared.getSingleMetric(name) as Metric)
}
