/** Exports metrics under their deprecated names too. An alert on a metric name that no longer exists would never fire. */
import { Gauge, type Registry } from 'prom-client'

const renamed = {
  headrace_queued_commands: 'headrace_waiting_commands',
  headrace_queued_bytes: 'headrace_waiting_bytes',
  headrace_oldest_queued_age_seconds: 'headrace_oldest_waiting_age_seconds',
}

export function addOldMetrics(registry: Registry): void {
  for (const [name, now] of Object.entries(renamed)) {
    new Gauge({
      name,
      help: `Deprecated: use ${now}.`,
      registers: [registry],
      async collect() {
        this.set((await registry.getSingleMetric(now)?.get())?.values[0]?.value ?? 0)
      },
    })
  }
  new Gauge({ name: 'headrace_lanes', help: 'Deprecated: one loop applies all batches.', registers: [registry] }).set(1)
}
