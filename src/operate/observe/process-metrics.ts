/** The process metrics that Node.js provides: memory, CPU and the event loop. */
import { collectDefaultMetrics, type Metric, Registry } from 'prom-client'
import { addUtilizationMetrics } from './utilization.ts'

/** Created only once per process, because the monitors that prom-client starts for its default metrics cannot be stopped. */
let processRegistry: Registry | undefined

/** Without `samplesLag`, the metrics lack the distribution of the event loop's lag. Sampling it wakes a process 100 times a second. */
export function addProcessMetrics(registry: Registry, { samplesLag = true } = {}): void {
  if (processRegistry === undefined) {
    processRegistry = new Registry()
    collectDefaultMetrics({ register: processRegistry, ...(!samplesLag && { eventLoopMonitoringPrecision: 3_600_000 }) })
  }
  for (const { name } of processRegistry.getMetricsAsArray())
    if (samplesLag || !/^nodejs_eventloop_lag_.+_seconds$/.test(name))
      registry.registerMetric(processRegistry.getSingleMetric(name) as Metric)
}

/** The collector returns a JSON list that can be merged with the lists of other processes. */
export function createMetricsCollector(role: 'reader' | 'authenticator'): () => Promise<string> {
  const registry = new Registry()
  addProcessMetrics(registry)
  addUtilizationMetrics(registry, role)
  return async () => JSON.stringify(await registry.getMetricsAsJSON())
}
