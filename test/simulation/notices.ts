/** Captures the notices that a simulated process writes to the log of its node. */
import { type DiagnosticEvents, listen } from '../../dist/std/diagnostics.js'
import { current, type Process } from './world.ts'

type NoticeListener = (notice: DiagnosticEvents['headrace:notice']) => void
const listeners = new WeakMap<Process, NoticeListener>()
listen('headrace:notice', (notice) => (current === null ? undefined : listeners.get(current)?.(notice)))

type LossListener = (notice: { readonly message: string; readonly ahead: readonly string[] }) => void
let lossListener: LossListener = () => {}
listen('headrace:notice', ({ message, details }) => {
  if (/^(Home|(Database|PostgreSQL) '.*') has lost /.test(message)) lossListener({ message, ahead: (details?.['ahead'] ?? []) as string[] })
})

/** Sets the function that receives the reports of lost batches from all processes. `ahead` contains names of databases. */
export function onLossNotice(listener: LossListener): void {
  lossListener = listener
}

export function onNotice(process: Process, listener: NoticeListener): void {
  listeners.set(process, listener)
}
