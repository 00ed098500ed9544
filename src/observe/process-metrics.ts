/** The process metrics that Node.js provides: memory, CPU and the event loop. */
import { collectDefaultMetrics, type Metric, Registry } from 'prom-client'
import { addUtilizationMetrics } from './utilization.ts'

/** Created only once per process, because the monitors that prom-client starts for its default metrics cannot be stopped. */
let processRegistry: Registry | undefined

export function addProcessMetrics(registry: Registry): void {
  if (processRegistry === undefined) {
    processRegistry = new Registry()
    collectDefaultMetrics({ register: processRegistry })
  }
  for (const { name } of processRegistry.getMetricsAsArray()) registry.registerMetric(processRegistry.getSingleMetric(name) as Metric)
}

/**
 * Creates a function that collects the metrics of the reader or authenticator process. The function returns a JSON list
 * that can be merged with the lists of other processes.
 */
export function createMetricsCollector(role: 'reader' | 'authenticator'): () => Promise<string> {
  const registry = new Registry()
  addProcessMetrics(registry)
  addUtilizationMetrics(registry, role)
  return async () => JSON.stringify(await registry.getMetricsAsJSON())
}
