/** Metrics that show how busy a process is. A node has reached its capacity when any of its processes is never idle. */
import { Counter, Gauge, type Registry } from 'prom-client'

export function addUtilizationMetrics(registry: Registry, process: 'edge' | 'owner' | 'reader' | 'authenticator'): void {
  const common = { labelNames: ['process'], registers: [registry] }
  new Gauge({ name: 'headrace_processes', help: 'Running processes.', ...common }).set({ process }, 1)
  new Counter({
    name: 'headrace_busy_seconds_total',
    help: 'Time that a process was busy. A rate of one second per second means that the process is saturated.',
    ...common,
    collect() {
      this.reset()
      this.inc({ process }, performance.eventLoopUtilization().active / 1_000)
    },
  })
}
