/**
 * The human-readable logger of `headrace start`. It writes each event to standard error, followed by the
 * event's stack if it has one. It implements Fastify's logger interface.
 */
import type { FastifyBaseLogger } from 'fastify'
import { errorMessage, isError } from '../../../std/errors/thrown-values.ts'
import { truncateText, type Terminal, wrapText } from '../shell/terminal.ts'

export const logLevels = ['fatal', 'error', 'warn', 'info', 'debug', 'trace', 'silent'] as const
export type LogLevel = (typeof logLevels)[number]

const noop = (): void => {}

export function createConsoleLog(terminal: Terminal, level: LogLevel): FastifyBaseLogger {
  const writer = (writerLevel: Exclude<LogLevel, 'silent'>): ((...args: readonly unknown[]) => void) => {
    if (level === 'silent' || logLevels.indexOf(writerLevel) > logLevels.indexOf(level)) return noop
    const style = writerLevel === 'warn' ? 'yellow' : writerLevel === 'error' || writerLevel === 'fatal' ? 'red' : 'dim'
    return (...args) => {
      const [fields, message] = typeof args[0] === 'string' ? [{}, args[0]] : [args[0] as object, String(args[1] ?? '')]
      const { stack, ...inline } = fields as { readonly stack?: unknown }
      const time = new Date().toISOString().slice(11, 23)
      const prefix = `  ${terminal.style('dim', time)}  ${terminal.style(style, writerLevel.padEnd(5))}  `
      const text = `${message}  ${terminal.style('dim', formatFields(inline))}`.trimEnd()
      for (const line of wrapText(terminal, prefix, text)) terminal.note(line)
      if (typeof stack === 'string') for (const line of stack.split('\n')) terminal.note(`      ${terminal.style('dim', line)}`)
    }
  }
  const log = {
    level,
    silent: noop,
    fatal: writer('fatal'),
    error: writer('error'),
    warn: writer('warn'),
    info: writer('info'),
    debug: writer('debug'),
    trace: writer('trace'),
    child: () => log,
  }
  return log as unknown as FastifyBaseLogger
}

/** With --json, the log contains the full value. */
const fieldLengthMax = 300

function formatFields(fields: object): string {
  return Object.entries(fields)
    .filter(([name]) => name !== 'app')
    .map(([name, value]) => `${name}=${formatField(value)}`)
    .join(' ')
}

function formatField(value: unknown): string {
  const text = isError(value) ? errorMessage(value) : typeof value === 'string' ? value : JSON.stringify(value)
  return truncateText(String(text), fieldLengthMax)
}
