/** What Node.js tells of the process: memory, CPU, the event loop. */
import { collectDefaultMetrics, type Metric, Registry } from 'prom-client'
import { addUtilizationMetrics } from './utilization.ts'

/** Made once: nothing can end the monitors that prom-client starts for them. */
let processRegistry: Registry | undefined

export function addProcessMetrics(registry: Registry): void {
  if (processRegistry === undefined) {
    processRegistry = new Registry()
    collectDefaultMetrics({ register: processRegistry })
  }
  for (const { name } of processRegistry.getMetricsAsArray()) registry.registerMetric(processRegistry.getSingleMetric(name) as Metric)
}

/** Makes what tells the metrics of the reader or the authenticator, as a JSON list that can be added to that of other processes. */
export function createMetricsCollector(role: 'reader' | 'authenticator'): () => Promise<string> {
  const registry = new Registry()
  addProcessMetrics(registry)
  addUtilizationMetrics(registry, role)
  return async () => JSON.stringify(await registry.getMetricsAsJSON())
}
