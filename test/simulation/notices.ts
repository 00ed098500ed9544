/** Captures the notices that a simulated process writes to the log of its node. */
import { type DiagnosticEvents, listen } from '../../dist/std/diagnostics.js'
import { current, type Process, world } from './world.ts'

type NoticeListener = (notice: DiagnosticEvents['headrace:notice']) => void
const listeners = new WeakMap<Process, NoticeListener>()
listen('headrace:notice', (notice) => (current === null ? undefined : listeners.get(current)?.(notice)))
// A report of lost commits is a false alarm here. When home is a SQLite file, no simulated fault makes home or a database server
// lose a commit.
listen('headrace:notice', ({ message }) => {
  if (/^(Home|Database '.*') has lost /.test(message)) world.reportViolation('no-surprise', `a false alarm: ${message}`)
})

export function onNotice(process: Process, listener: NoticeListener): void {
  listeners.set(process, listener)
}
