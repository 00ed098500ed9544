/** Defines the server flags of `headrace start`, and creates the logger that they select. This file does not import the HTTP server. */
import type { FastifyBaseLogger } from 'fastify'
import { escapingLogHooks } from '../../../std/text/escape.ts'
import { usageError } from '../shell/exit-codes.ts'
import { createConsoleLog, type LogLevel, logLevels } from './console-log.ts'
import { createTerminal } from '../shell/terminal.ts'

/** These flags are plain data, so that they can be sent to another process. */
export interface ServerFlags extends Readonly<Record<string, unknown>> {
  readonly json?: boolean
  readonly host?: string
  readonly port?: number
  readonly logLevel?: LogLevel
  readonly adminToken?: string
  readonly operationsPort?: number
  readonly operationsHost?: string
}

export async function createLogger({ json = false, logLevel }: ServerFlags): Promise<FastifyBaseLogger> {
  const level = logLevel ?? logLevels.find((known) => known === process.env['HEADRACE_LOG_LEVEL']) ?? (json ? 'info' : 'warn')
  if (!json) return createConsoleLog(createTerminal(json), level)
  const { pino } = await import('pino')
  return pino({ level, hooks: escapingLogHooks }) as FastifyBaseLogger
}

export function checkServerFlags({ operationsPort, operationsHost }: ServerFlags): void {
  if (operationsHost && operationsPort === undefined)
    throw usageError('--operations-host needs a port.', 'Give --operations-port too, such as 9090.')
}
