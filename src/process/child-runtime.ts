/** The child's end of its channel: see `child-supervisor.ts`. */
import { rmSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import { serializeError } from '../link/protocol.ts'
import { logEvents, type Logger } from '../observe/log.ts'
import { publish } from '../std/diagnostics.ts'
import { errorMessage, isError } from '../std/errors/thrown.ts'
import type { Listening, ToChild, ToParent } from './child-supervisor.ts'
import { showCrashes } from './uncaught-errors.ts'
import type { NodePaths, ReaderRole } from './paths.ts'

export interface ParentChannel {
  /** Tells that the app is read, and which processes it needs besides the owner. */
  reportLoaded(roles: readonly ReaderRole[]): void
  /** Tells that this process has to give up, and ends it. */
  reportFailure(error: unknown): void
  /** Hands what happens in an app to the log of the node; with `commands`, a line for each of them too. */
  forwardLogs(app: string, commands?: boolean): void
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

export interface RunningChild extends Listening {
  /** `failing`: the node ends because it cannot go on. */
  stop(failing: boolean): Promise<void>
}

/** Does what the parent says: starts, and stops with what `start` returned. */
export function runAsChild<Config extends { readonly paths: NodePaths }>(
  start: (config: Config, parent: ParentChannel) => Promise<RunningChild>,
): void {
  showCrashes()
  const { ppid } = process
  // Signals are meant for the node, and Ctrl-C reaches all of its processes: the parent says when to stop.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => {})
  // The same Ctrl-C ends `| tee`, and a handler that prints is not to blame for that.
  for (const stream of [process.stdout, process.stderr]) stream.on('error', () => {})
  const sendToParent = (message: ToParent, onSent?: () => void): void => void process.send?.(message, undefined, undefined, onSent)
  const exitWithError = (): void => process.exit(1)
  const reportFailure = (error: unknown): void => sendToParent({ kind: 'failed', error: serializeError(error) }, exitWithError)
  const parent: ParentChannel = {
    reportLoaded: (roles) => sendToParent({ kind: 'loaded', roles }),
    reportFailure,
    forwardLogs: (app, commands) => void logEvents(app, parentLog(sendToParent, commands === true ? 'debug' : 'info')),
  }
  let started: Promise<RunningChild> | undefined
  process.on('message', (message: ToChild<Config>) => {
    if (message.kind === 'start') {
      // The parent sends the order twice.
      if (started !== undefined) return
      process.once('disconnect', () => {
        rmSync(message.order.paths.folder, { recursive: true, force: true })
        process.exit(1)
      })
      // Before any code of the app. The parent may have gone by the time that the thread runs.
      new Worker(orphanGuard(ppid), { eval: true }).unref()
      started = start(message.order, parent)
      started.then(({ url, operationsUrl }) => sendToParent({ kind: 'ready', listening: { url, operationsUrl } }), reportFailure)
      return
    }
    started?.then((running) => running.stop(message.failing === true)).then(() => process.exit(0), reportFailure)
  })
  sendToParent({ kind: 'here' })
}

/**
 * Lets a process of the node outlive promises that are rejected and that nobody
 * awaits, unless `attributeRejection` finds a batch that answers for one. A schema with a check
 * that takes time may leave them behind: zod begins such a check twice, and awaits
 * the second. To end for them would cost everybody a start.
 */
export function handleUnhandledRejections(app: string, attributeRejection: (error: unknown) => boolean = () => false): void {
  process.on('unhandledRejection', (error) => {
    if (attributeRejection(error)) return
    const message = `The app's code has an unhandled promise rejection: ${errorMessage(error)}`
    publish('headrace:notice', () => ({ app, level: 'warn', message }))
  })
}

/** Errors among the fields cross as their messages. */
function parentLog(sendToParent: (message: ToParent) => void, minLevel: string): Logger {
  const logAt =
    (level: 'debug' | 'info' | 'warn' | 'error') =>
    (fields: object, message: string): void => {
      const plain = Object.fromEntries(
        Object.entries(fields).map(([name, value]) => [name, isError(value) ? errorMessage(value) : (value as unknown)]),
      )
      sendToParent({ kind: 'log', level, fields: plain, message })
    }
  return { level: minLevel, debug: logAt('debug'), info: logAt('info'), warn: logAt('warn'), error: logAt('error') }
}
