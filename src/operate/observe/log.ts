/**
 * Writes diagnostic events as log lines to the given logger.
 *
 * Logging is rate-limited. At most `linesMax` lines of each kind are written per `windowMs`. The next line that is
 * written reports how many lines were omitted.
 *
 * A logger at level 'debug' also gets one line for each command, with its outcome or the reason why it was refused. At
 * higher levels, this feature costs nothing.
 */
import { type DiagnosticEvents, listen } from '../../std/diagnostics.ts'
import { logThrown } from '../../std/errors/thrown-values.ts'
import { errorTable } from '../../std/errors/error-table.ts'
import { isSameInput } from '../../std/json/json-digest.ts'
import { shellOperand } from '../../std/text/shell-quoting.ts'
import type { AppEventName } from './app-events.ts'

/** The subset of the pino logger interface that Headrace uses. */
export interface Logger {
  readonly level?: string
  debug(fields: object, message: string): void
  info(fields: object, message: string): void
  warn(fields: object, message: string): void
  error(fields: object, message: string): void
}

interface OmittedCount {
  readonly leftOut?: number
}

export interface LogOptions {
  /** The maximum number of log lines of one kind per window. Default: 20. */
  readonly linesMax?: number
  /** The length of the rate-limit window, in milliseconds. Default: 1,000. */
  readonly windowMs?: number
  /** Returns a time in milliseconds that never decreases. Default: the monotonic clock. */
  readonly now?: () => number
}

/** Per window, for outcomes and refusals together. More lines would slow down the commands, and would be too many to read. */
const commandLinesMax = 1_000

/** Each command gets one line about a failed `perform` in this time, because an outside service can be down for hours. */
const performWindowMs = 10_000

export function logsEachCommand({ level }: Logger): boolean {
  return level === 'debug' || level === 'trace'
}

/** Logs the app's events, and the parked sagas of this process. Returns a function that stops the logging. */
export function logEvents(app: string, logger: Logger, options: LogOptions = {}): () => void {
  const { linesMax = 20, windowMs = 1_000, now = () => performance.now() } = options
  /** The returned function returns null if a line must be omitted, and otherwise the field that counts the omitted lines. */
  const createLineBudget = (max: number, perMs = windowMs): (() => OmittedCount | null) => {
    let windowStart = now()
    let lines = 0
    let leftOut = 0
    return () => {
      if (now() - windowStart >= perMs) {
        windowStart = now()
        lines = 0
      }
      lines += 1
      if (lines > max) {
        leftOut += 1
        return null
      }
      const omitted = leftOut
      leftOut = 0
      return omitted === 0 ? {} : { leftOut: omitted }
    }
  }
  const on = <Name extends AppEventName | 'headrace:saga-parked'>(
    name: Name,
    write: (event: DiagnosticEvents[Name], leftOut: OmittedCount) => void,
  ): (() => void) => {
    const takeLine = createLineBudget(linesMax)
    return listen(name, (event) => {
      const leftOut = 'app' in event && event.app !== app ? null : takeLine()
      if (leftOut !== null) write(event, leftOut)
    })
  }

  const closers = [
    on('headrace:notice', (event, leftOut) => logger[event.level]({ app, ...event.details, ...leftOut }, event.message)),
    on('headrace:dead-letter', ({ command, key, id, position, code, message, stack }, leftOut) =>
      logger.error(
        { app, command, key, id, position, code, ...(stack && { stack }), ...leftOut },
        `Command '${command}' was dead-lettered: ${message}`,
      ),
    ),
    on('headrace:retry', ({ commands, way, error }, leftOut) =>
      logThrown(error, (err) => logger.warn({ app, commands, way, err, ...leftOut }, retryMessages[way])),
    ),
    // This log line names no app, because sagas belong to the process and not to an app.
    on('headrace:saga-parked', ({ kind, name, id, branch, operation, code, message }, leftOut) =>
      logger.error(
        { kind, name, id, branch, operation, code, ...leftOut },
        `The ${kind} '${name}' is parked and needs an operator (headrace saga show ${shellOperand(id)}): ${message}`,
      ),
    ),
    on('headrace:recovery', ({ queued, redone, ms }, leftOut) =>
      logger.info(
        { app, queued, redone, ms: roundToTenths(ms), ...leftOut },
        `Recovered: ${queued} commands are waiting, ${redone} batches were finished.`,
      ),
    ),
    logFailedCalls(app, logger, () => createLineBudget(1, performWindowMs)),
    ...(logsEachCommand(logger) ? logCommands(app, logger, createLineBudget(commandLinesMax)) : []),
  ]
  return () => {
    for (const close of closers.splice(0)) close()
  }
}

/** Each command has its own budget of lines, so that one failing service does not hide another. */
function logFailedCalls(app: string, logger: Logger, createBudget: () => () => OmittedCount | null): () => void {
  const budgets = new Map<string, () => OmittedCount | null>()
  return listen('headrace:perform', ({ app: eventApp, command, id, attempt, ms, failure }) => {
    if (eventApp !== app || failure === null) return
    const takeLine = budgets.getOrInsertComputed(command, () => createBudget())
    const leftOut = takeLine()
    if (leftOut === null) return
    const { code, message, stack } = failure
    const fields = { app, command, id, attempt, code, ms: roundToTenths(ms), ...(stack && { stack }), ...leftOut }
    logger.warn(fields, `A call of perform of '${command}' failed: ${message}`)
  })
}

/** The message is a single word that says what happened. Values that come from callers appear only in the log fields. */
function logCommands(app: string, logger: Logger, takeLine: () => OmittedCount | null): (() => void)[] {
  const write = (message: string, command: string, tenant: string, fields: () => object): void => {
    const leftOut = takeLine()
    if (leftOut !== null) logger.debug({ app, command, ...(tenant === 'default' ? {} : { tenant }), ...fields(), ...leftOut }, message)
  }
  return [
    listen('headrace:batch', (batch) => {
      if (batch.app !== app) return
      for (const [applied, { status, body, digest }] of batch.outcomes) {
        const { command, tenant, key } = applied.entry
        const isReused = !isSameInput(digest, applied.entry)
        write(isReused ? 'refused' : batch.repeated.has(applied) ? 'repeated' : status, command, tenant, () => {
          const { id, code } = JSON.parse(body) as { id: string; code?: string }
          if (isReused) return { id, code: 'id-reused', reason: errorTable['id-reused'].title }
          return { id, key, ...(code === undefined ? {} : { code }), ms: roundToTenths(performance.now() - applied.takenAt) }
        })
      }
    }),
    listen('headrace:admission', ({ app: eventApp, command, answer: code, refused }) => {
      if (eventApp !== app || refused === undefined) return
      write('refused', command, refused.tenant, () => ({ id: refused.id, code, reason: refused.reason }))
    }),
  ]
}

const roundToTenths = (ms: number): number => Math.round(ms * 10) / 10

const retryMessages: Readonly<Record<DiagnosticEvents['headrace:retry']['way'], string>> = {
  whole: 'A batch failed and is retried as a whole.',
  split: 'A batch failed and is split in half.',
  alone: 'A command failed when run alone and is retried.',
}
