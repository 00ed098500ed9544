/**
 * Computes the throughput of the demo's flash sale while no process is down. The overall throughput of a short sale
 * mostly measures how long the killed processes take to restart.
 */
import type { Kill } from './node-killer.ts'

/**
 * Returns responses per second, or null if no response can be counted. `times` holds the start of the sale and then
 * the time of each response, in ascending order. A response and the wait since the previous response count only if no
 * process was down during that wait. So the clients' backoff before the first response after a restart is left out, too.
 */
export function rateBetweenKills(times: Iterable<number>, kills: readonly Pick<Kill, 'killedAt' | 'downMs'>[]): number | null {
  const outages = kills.map(({ killedAt, downMs }) => ({ from: killedAt, to: killedAt + downMs })).sort((a, b) => a.from - b.from)
  let next = 0
  let previous: number | null = null
  let responses = 0
  let elapsedMs = 0
  for (const time of times) {
    if (previous !== null) {
      while ((outages[next]?.to ?? Number.POSITIVE_INFINITY) < previous) next += 1
      if (time < (outages[next]?.from ?? Number.POSITIVE_INFINITY)) {
        responses += 1
        elapsedMs += time - previous
      }
    }
    previous = time
  }
  return elapsedMs === 0 ? null : (responses * 1000) / elapsedMs
}
