/** What a check of `headrace doctor` says, of a machine or of a running node. */
import { formatElapsed } from '../std/text/format.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'

/** 'unknown': the check could not find out. That never counts as well. */
export type Level = 'ok' | 'info' | 'warn' | 'error' | 'unknown'

export interface Finding {
  /** A stable name, for programs. */
  readonly check: string
  readonly level: Level
  /** What was found, in figures. */
  readonly found: string
  /** What to do about it. Absent for 'ok'. For 'info', it is only a suggestion. */
  readonly remedy?: string
  /** Figures for programs. */
  readonly details?: Readonly<Record<string, unknown>>
}

export function finding(check: string, level: Level, found: string, remedy?: string, details?: Readonly<Record<string, unknown>>): Finding {
  return { check, level, found, ...(remedy === undefined ? {} : { remedy }), ...(details === undefined ? {} : { details }) }
}

export interface Report {
  /** Nothing must be put right, and every check has found out. */
  readonly ok: boolean
  readonly errors: number
  readonly warnings: number
  readonly unknown: number
  readonly findings: readonly Finding[]
}

export function reportOf(findings: readonly Finding[]): Report {
  const countOf = (wanted: Level): number => findings.filter(({ level }) => level === wanted).length
  const [errors, warnings, unknown] = [countOf('error'), countOf('warn'), countOf('unknown')]
  return { ok: errors + unknown === 0, errors, warnings, unknown, findings }
}

/** An answer, or why there is none. */
export type ProbeResult<T> = { readonly answer: T } | { readonly reason: string; readonly error: unknown }

/** Characters of an error that a finding quotes. */
export const quotedCharactersMax = 300

/** Never rejects. `error` is `timedOut` when the time was up. */
export async function runProbe<T>(request: () => Promise<T>, ms: number): Promise<ProbeResult<T>> {
  try {
    const result = await withTimeout(request(), ms)
    return result === timedOut ? { reason: `No response within ${formatElapsed(ms)}.`, error: timedOut } : { answer: result }
  } catch (error) {
    return { reason: asSentence(errorMessage(error, quotedCharactersMax)), error }
  }
}

export const asSentence = (text: string): string => (/[.!?…]$/.test(text) ? text : `${text}.`)
