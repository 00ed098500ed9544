/** What a process writes into the log of its node. */
import { type DiagnosticEvents, listen } from '../../dist/std/diagnostics.js'
import { current, type Process, world } from './world.ts'

type NoticeListener = (notice: DiagnosticEvents['headrace:notice']) => void
const listeners = new WeakMap<Process, NoticeListener>()
listen('headrace:notice', (notice) => (current === null ? undefined : listeners.get(current)?.(notice)))
// No fault makes a server beside a home in a file lose a commit, or that home.
listen('headrace:notice', ({ message }) => {
  if (/^(Home|Database '.*') has lost /.test(message)) world.reportViolation('no-surprise', `a false alarm: ${message}`)
})

export function onNotice(process: Process, listener: NoticeListener): void {
  listeners.set(process, listener)
}
