/** What a process writes into the log of its node. */
import { type DiagnosticEvents, listen } from '../../dist/std/diagnostics.js'
import { current, type Process, world } from './world.ts'

type Hear = (notice: DiagnosticEvents['headrace:notice']) => void
const hearers = new WeakMap<Process, Hear>()
listen('headrace:notice', (notice) => (current === null ? undefined : hearers.get(current)?.(notice)))
// No fault makes a server beside a home in a file lose a commit, or that home.
listen('headrace:notice', ({ message }) => {
  if (/^(Home|Database '.*') has lost /.test(message)) world.violate('no-surprise', `a false alarm: ${message}`)
})

export function hearNotices(process: Process, hear: Hear): void {
  hearers.set(process, hear)
}
