/**
 * What asks a command that goes on to end: a signal, or its parent.
 *
 * One signal to a process group, as Ctrl-C is, reaches the parent too, which hands
 * it on or ends by it. Neither counts as a second signal.
 */
import { Socket } from 'node:net'
import { Lifetime } from '../../std/async/lifetime.ts'
import { CliError, exitCodes } from './exit-codes.ts'
import { watchInfo, watcherFd } from '../watch/watched-process.ts'

/** How often the process is looked for that started this one. */
const parentPollMs = 250
const underNpm = Boolean(process.env['npm_lifecycle_event'])
/** A signal that comes again within so many milliseconds was handed on by npm. */
const duplicateSignalMs = underNpm ? 200 : 0
/** A parent that goes within so many milliseconds after a signal has had that signal, too. */
const sameCauseMs = 2_000

export interface ShutdownSignals {
  /** Asks for a graceful end. Its reason is a text, such as 'SIGTERM'. */
  readonly graceful: AbortSignal
  /** Asks for the end at once. */
  readonly immediate: AbortSignal
}

/** Signals, and the end of the process that started this one and was to stop it. */
export function listenForShutdown(): ShutdownSignals {
  const [first, second] = [new AbortController(), new AbortController()]
  let firstAt: number | null = null
  const onSignal = (signal: string): void => {
    if (firstAt !== null && performance.now() - firstAt >= duplicateSignalMs) second.abort()
    firstAt ??= performance.now()
    first.abort(signal)
  }
  process.on('SIGINT', () => onSignal('SIGINT'))
  process.on('SIGTERM', () => onSignal('SIGTERM'))
  if (process.connected) process.once('disconnect', () => first.abort('parent gone'))
  whenOrphaned(() => first.abort('parent gone'))
  return { graceful: first.signal, immediate: second.signal }
}

/** For a command with nothing to do at the second signal, which ends the process. The reason of the first is 'interrupted'. */
export function interruption(): AbortSignal {
  const { graceful, immediate } = listenForShutdown()
  const stop = new AbortController()
  graceful.addEventListener('abort', () => stop.abort(new CliError(exitCodes.interrupted, 'interrupted', 'Interrupted.')))
  immediate.addEventListener('abort', () => process.exit(exitCodes.interrupted))
  return stop.signal
}

/** For a program of the user: it gets SIGTERM when its parent has gone, unless it has just had a signal. */
export function signalWhenOrphaned(): void {
  let lastSignalAt = Number.NEGATIVE_INFINITY
  // A listener of ours would keep a signal from ending a program that has none.
  const emit = process.emit.bind(process) as (...event: unknown[]) => boolean
  process.emit = ((...event: unknown[]) => {
    if (event[0] !== 'SIGINT' && event[0] !== 'SIGTERM') return emit(...event)
    try {
      return emit(...event)
    } finally {
      // After its listeners, which may take long.
      lastSignalAt = performance.now()
    }
  }) as typeof process.emit
  const signal = (): unknown => performance.now() - lastSignalAt < sameCauseMs || process.kill(process.pid, 'SIGTERM')
  // A signal that came in the same moment is heard first.
  whenOrphaned(() => setTimeout(() => setImmediate(signal), 50).unref())
}

/**
 * Tells once that the watcher, or the npm, has gone that started this process. npx and npm
 * end by a signal and hand it to nobody but their shell: a node would go on, with its port and its files.
 */
function whenOrphaned(notify: () => void): void {
  if (watchInfo !== null) {
    const watcher = new Socket({ fd: watcherFd, writable: false })
    watcher.on('error', () => {}).once('close', notify)
    watcher.resume().unref()
  } else if (underNpm) {
    const { ppid } = process
    const lifetime = new Lifetime()
    lifetime.every(parentPollMs, 'idle', () => {
      if (process.ppid === ppid) return
      lifetime.end()
      notify()
    })
  }
}
