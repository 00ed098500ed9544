/** The child process's side of the IPC channel to its parent. `child-supervisor.ts` is the parent's side. */
import { rmSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import { serializeError } from '../link/protocol.ts'
import type { StopDeadline } from '../link/stop-deadline.ts'
import { logEvents, type Logger } from '../operate/observe/log.ts'
import { notify } from '../std/diagnostics.ts'
import { errorMessage, isError } from '../std/errors/thrown-values.ts'
import type { Listening, ToChild, ToParent } from './child-supervisor.ts'
import { showCrashes } from './uncaught-errors.ts'
import type { NodePaths, ReaderRole } from './paths.ts'

export interface ParentChannel {
  /** `roles` are the processes that the app needs in addition to the owner. `name` renames this process in the log. */
  reportLoaded(roles: readonly ReaderRole[], name?: string): void
  /** Reports a fatal error to the parent, and then exits this process. */
  reportFailure(error: unknown): void
  /** Forwards the app's log events to the node's log. If `commands` is true, also logs a line for each command. */
  forwardLogs(app: string, commands?: boolean): void
  readonly log: Logger
}

/**
 * The source code of a worker thread that kills this process when its parent has exited. A separate thread is needed,
 * because a handler that blocks the main thread would otherwise keep the app's files locked forever. The thread costs
 * 10 MB of memory, and 40 ms of CPU time at startup.
 */
const orphanGuard = (ppid: number): string => `
  setInterval(() => {
    if (process.ppid !== ${ppid}) process.kill(process.pid, 'SIGKILL')
  }, 250)`

/** With the default of 10 frames, the stack of a failed statement would end before it reaches the app's code. */
const stackFramesMin = 30

export interface RunningChild extends Listening {
  readonly stopDeadline?: StopDeadline
  /** `failing` is true if the node is shutting down because of a fatal error. */
  stop(failing: boolean): Promise<void>
}

/** Calls `start` on the parent's 'start' message, and stops the returned object on the parent's 'stop' message. */
export function runAsChild<Config extends object>(start: (config: Config, parent: ParentChannel) => Promise<RunningChild>): void {
  showCrashes()
  Error.stackTraceLimit = Math.max(Error.stackTraceLimit, stackFramesMin)
  const { ppid } = process
  // Ctrl-C reaches all processes of the node, but only the parent decides when a child stops.
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) process.on(signal, () => {})
  // Ctrl-C also terminates a pipe such as `| tee`, and a handler that prints afterwards must not fail because of that.
  for (const stream of [process.stdout, process.stderr]) stream.on('error', () => {})
  // Node.js reports a message that cannot be sent as an error of the process. The parent is then gone, and 'disconnect' follows.
  process.on('error', () => {})
  const sendToParent = (message: ToParent, onSent?: () => void): void => void process.send?.(message, undefined, undefined, onSent)
  const exitWithError = (): void => process.exit(1)
  const reportFailure = (error: unknown): void => sendToParent({ kind: 'failed', error: serializeError(error) }, exitWithError)
  const parent: ParentChannel = {
    reportLoaded: (roles, name) => sendToParent({ kind: 'loaded', roles, name }),
    reportFailure,
    log: parentLog(sendToParent, 'info'),
    forwardLogs: (app, commands) => void logEvents(app, parentLog(sendToParent, commands === true ? 'debug' : 'info')),
  }
  let started: Promise<RunningChild> | undefined
  process.on('message', (message: ToChild<Config>) => {
    if (message.kind === 'start') {
      // The parent may send the 'start' message twice.
      if (started !== undefined) return
      process.once('disconnect', () => {
        // A child that knows the node's folder was started by the node's first process, which can no longer delete that folder.
        const { paths } = message.config as { readonly paths?: NodePaths }
        try {
          if (paths !== undefined) rmSync(paths.folder, { recursive: true, force: true })
        } finally {
          // The removal fails if another child is still creating a file there. That child then removes the folder.
          process.exit(1)
        }
      })
      // The guard starts before any app code runs. It gets the parent's pid, because the parent may have exited before
      // the thread starts.
      new Worker(orphanGuard(ppid), { eval: true }).unref()
      started = start(message.config, parent)
      started.then(({ url, operationsUrl }) => sendToParent({ kind: 'ready', listening: { url, operationsUrl } }), reportFailure)
      return
    }
    const receivedAt = performance.now()
    const obey = async ({ stopDeadline, stop }: RunningChild): Promise<void> => {
      if (message.kind === 'leave') return stopDeadline?.begin(message.delayMs - (performance.now() - receivedAt))
      await stop(message.failing === true)
      process.exit(stopDeadline?.isGraceful === false ? 1 : 0)
    }
    if (message.kind === 'leave' || message.kind === 'stop') started?.then(obey).catch(reportFailure)
  })
  sendToParent({ kind: 'here' })
}

/**
 * Logs unhandled promise rejections as warnings instead of letting them terminate the process. A rejection is not
 * logged if `attributeRejection` attributes it to a batch. Asynchronous schemas can cause such rejections: zod starts
 * an asynchronous check twice, and awaits only the second run. Exiting would make all callers wait for a restart.
 */
export function handleUnhandledRejections(app: string, attributeRejection: (error: unknown) => boolean = () => false): void {
  process.on('unhandledRejection', (error) => {
    if (attributeRejection(error)) return
    const message = `The app's code has an unhandled promise rejection: ${errorMessage(error)}`
    notify(app, 'warn', message)
  })
}

/** A field that contains an error is sent as the error's message. */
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
