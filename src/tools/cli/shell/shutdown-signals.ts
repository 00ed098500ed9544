/**
 * Detects when a long-running subcommand must shut down: it receives a signal, or its parent process exits.
 *
 * A signal to a process group, such as Ctrl-C, also reaches the parent. The parent then forwards the signal or exits.
 * Neither of these may count as a second signal, which would force an immediate shutdown.
 */
import { Socket } from 'node:net'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { CliError, exitCodes } from './exit-codes.ts'
import { watchInfo, watcherFd } from '../watch/watched-process.ts'

const parentPollMs = 250
const underNpm = Boolean(process.env['npm_lifecycle_event'])
/** npm forwards signals to its child. A second signal within this many milliseconds is treated as a forwarded duplicate. */
const duplicateSignalMs = underNpm ? 200 : 0
/**
 * If the parent exits within this time after a signal to this process, the same signal is assumed to have terminated
 * the parent.
 */
const sameCauseMs = 2_000

export interface ShutdownSignals {
  /** Aborts when a graceful shutdown is requested. The abort reason is a string, such as 'SIGTERM'. */
  readonly graceful: AbortSignal
  /** Aborts when a second signal requests an immediate shutdown. */
  readonly immediate: AbortSignal
}

/** Listens for SIGINT and SIGTERM, and for the exit of the parent process that was responsible for stopping this process. */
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

/**
 * Aborts with 'interrupted' on the first signal. A second signal exits the process, so use this only where no cleanup
 * is needed.
 */
export function interruption(): AbortSignal {
  const { graceful, immediate } = listenForShutdown()
  const stop = new AbortController()
  graceful.addEventListener('abort', () => stop.abort(new CliError(exitCodes.interrupted, 'interrupted', 'Interrupted.')))
  immediate.addEventListener('abort', () => process.exit(exitCodes.interrupted))
  return stop.signal
}

/** For a user's program: sends SIGTERM to this process when its parent exits, unless this process has just received a signal. */
export function signalWhenOrphaned(): void {
  let lastSignalAt = Number.NEGATIVE_INFINITY
  // A signal listener would prevent the signal from terminating a program that does not handle signals, so wrap `emit` instead.
  const emit = process.emit.bind(process) as (...event: unknown[]) => boolean
  process.emit = ((...event: unknown[]) => {
    if (event[0] !== 'SIGINT' && event[0] !== 'SIGTERM') return emit(...event)
    try {
      return emit(...event)
    } finally {
      // Record the time of the signal only after the program's signal listeners have run, because they may be slow.
      lastSignalAt = performance.now()
    }
  }) as typeof process.emit
  const signal = (): unknown => performance.now() - lastSignalAt < sameCauseMs || process.kill(process.pid, 'SIGTERM')
  // Wait briefly, so that a signal that arrived together with the parent's exit is handled first.
  whenOrphaned(() => setTimeout(() => setImmediate(signal), 50).unref())
}

/**
 * Calls `notify` once when the `--watch` process or the npm process that started this process has exited.
 *
 * npx and npm exit on a signal, and forward the signal only to their shell. Without this check, a node would keep
 * running and hold its port and its files.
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
