/**
 * What both balancers do with the streams of live queries. Watchers have their own backend or upstream, for three reasons:
 *
 * - Least-connections would count each stream as a request in flight, and send all commands to the newest node.
 * - Watchers need their own limit, so that connections remain for commands.
 * - `EventSource` gives up after any status but 200, so the balancer must send its own errors as streams.
 */
import { execFileSync } from 'node:child_process'
import { errorTable } from '../../std/errors/error-table.ts'

/** How long a watcher waits after the balancer has refused it. */
const retryMs = 3_000
/** This limit is assumed if the system has no limit, or a higher limit. */
const openFilesMax = 524_288

/** `--name` allows no hyphen, so no other app has this name. */
export const watchersName = (name: string): string => `${name}-watchers`

let inheritedLimit: number | undefined

/** Returns the limit on open files that a balancer inherits from this process. */
export function openFilesLimit(): number {
  if (process.platform === 'win32') return openFilesMax
  inheritedLimit ??= Number(execFileSync('/bin/sh', ['-c', 'ulimit -n'], { encoding: 'utf8' })) || openFilesMax
  return Math.min(inheritedLimit, openFilesMax)
}

/** A stream takes two sockets, so this limit leaves a third of the sockets for other requests. */
export const watchersMaxFor = (sockets: number): number => Math.floor(sockets / 3)

const details = {
  'streams-full': 'The balancer has reached its limit on watchers.',
  'not-ready': 'The balancer cannot reach a node.',
} as const

/** Returns an event stream that makes a watcher reconnect later, as a quoted string that both HAProxy and nginx can read. */
export function quotedRetryStream(code: keyof typeof details): string {
  const { title, status } = errorTable[code]
  const problem = { type: `urn:headrace:error:${code}`, title, status, detail: details[code], code }
  return JSON.stringify(`retry: ${retryMs}\nevent: problem\ndata: ${JSON.stringify(problem)}\n\n`)
}
