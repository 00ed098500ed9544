/** The child's end of its channel: see `child-supervisor.ts`. */
import { rmSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import { errorText } from '../link/protocol.ts'
import { logEvents, type Logger } from '../observe/log.ts'
import { tell as publish } from '../std/diagnostics.ts'
import { errorMessage, isError } from '../std/errors/thrown.ts'
import type { Listening, ToChild, ToParent } from './child-supervisor.ts'
import { showCrashes } from './uncaught-errors.ts'
import type { NodePaths, ReaderRole } from './paths.ts'

export interface Superior {
  /** Tells that the app is read, and which processes it needs besides the owner. */
  loaded(roles: readonly ReaderRole[]): void
  /** Tells that this process has to give up, and ends it. */
  failed(error: unknown): void
  /** Hands what happens in an app to the log of the node; with `commands`, a line for each of them too. */
  logFrom(app: string, commands?: boolean): void
}

/**
 * Ends this process when its parent has gone, from a thread of its own: a
 * handler that never gives the main thread back would keep the files of the app
 * for ever. (10 MB, and 40 ms of CPU once.)
 */
const orphanGuard = (ppid: number): string => `
  setInterval(() => {
    if (process.ppid !== ${ppid}) process.kill(process.pid, 'SIGKILL')
  }, 250)`

export interface Started extends Listening {
  /** `failing`: the node ends because it cannot go on. */
  stop(failing: boolean): Promise<void>
}

/** Does what the parent says: starts, and stops with what `start` returned. */
export function obey<Order extends { readonly paths: NodePaths }>(start: (order: Order, superior: Superior) => Promise<Started>): void {
  showCrashes()
  const { ppid } = process
  // Signals are meant for the node, and Ctrl-C reaches all of its processes: the parent says when to stop.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => {})
  // The same Ctrl-C ends `| tee`, and a handler that prints is not to blame for that.
  for (const stream of [process.stdout, process.stderr]) stream.on('error', () => {})
  const tell = (message: ToParent, then?: () => void): void => void process.send?.(message, undefined, undefined, then)
  const leave = (): void => process.exit(1)
  const failed = (error: unknown): void => tell({ kind: 'failed', error: errorText(error) }, leave)
  const superior: Superior = {
    loaded: (roles) => tell({ kind: 'loaded', roles }),
    failed,
    logFrom: (app, commands) => void logEvents(app, parentLog(tell, commands === true ? 'debug' : 'info')),
  }
  let started: Promise<Started> | undefined
  process.on('message', (message: ToChild<Order>) => {
    if (message.kind === 'start') {
      // The parent sends the order twice.
      if (started !== undefined) return
      process.once('disconnect', () => {
        rmSync(message.order.paths.folder, { recursive: true, force: true })
        process.exit(1)
      })
      // Before any code of the app. The parent may have gone by the time that the thread runs.
      new Worker(orphanGuard(ppid), { eval: true }).unref()
      started = start(message.order, superior)
      started.then(({ url, operationsUrl }) => tell({ kind: 'ready', listening: { url, operationsUrl } }), failed)
      return
    }
    started?.then((running) => running.stop(message.failing === true)).then(() => process.exit(0), failed)
  })
  tell({ kind: 'here' })
}

/**
 * Lets a process of the node outlive promises that are rejected and that nobody
 * awaits, unless `blame` finds a batch that answers for one. A schema with a check
 * that takes time may leave them behind: zod begins such a check twice, and awaits
 * the second. To end for them would cost everybody a start.
 */
export function strayRejections(app: string, blame: (error: unknown) => boolean = () => false): void {
  process.on('unhandledRejection', (error) => {
    if (blame(error)) return
    const message = `The app's code has an unhandled promise rejection: ${errorMessage(error)}`
    publish('headrace:notice', () => ({ app, level: 'warn', message }))
  })
}

/** Errors among the fields cross as their messages. */
function parentLog(tell: (message: ToParent) => void, wanted: string): Logger {
  const at =
    (level: 'debug' | 'info' | 'warn' | 'error') =>
    (fields: object, message: string): void => {
      const plain = Object.fromEntries(
        Object.entries(fields).map(([name, value]) => [name, isError(value) ? errorMessage(value) : (value as unknown)]),
      )
      tell({ kind: 'log', level, fields: plain, message })
    }
  return { level: wanted, debug: at('debug'), info: at('info'), warn: at('warn'), error: at('error') }
}
