/** The results that the checks of `headrace doctor` report about a machine or a running node. */
import { formatElapsed } from '../std/text/format.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'

/** 'unknown' means that the check could not determine a result, which never counts as healthy. */
export type Level = 'ok' | 'info' | 'warn' | 'error' | 'unknown'

export interface Finding {
  /** The name is stable, so programs can rely on it. */
  readonly check: string
  readonly level: Level
  /** What the check found, including the measured values. */
  readonly found: string
  /** The recommended action. Absent for the level 'ok'. For 'info', the action is only a suggestion. */
  readonly remedy?: string
  /** The measured values in machine-readable form. */
  readonly details?: Readonly<Record<string, unknown>>
}

export function finding(check: string, level: Level, found: string, remedy?: string, details?: Readonly<Record<string, unknown>>): Finding {
  return { check, level, found, ...(remedy === undefined ? {} : { remedy }), ...(details === undefined ? {} : { details }) }
}

export interface Report {
  /** True if no finding has the level 'error' or 'unknown'. */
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

export type ProbeResult<T> = { readonly answer: T } | { readonly reason: string; readonly error: unknown }

export const quotedCharactersMax = 300

/** Never rejects. If the timeout expires, the result's `error` is `timedOut`. */
export async function runProbe<T>(request: () => Promise<T>, ms: number): Promise<ProbeResult<T>> {
  try {
    const result = await withTimeout(request(), ms)
    return result === timedOut ? { reason: `No response within ${formatElapsed(ms)}.`, error: timedOut } : { answer: result }
  } catch (error) {
    return { reason: asSentence(errorMessage(error, quotedCharactersMax)), error }
  }
}

export const asSentence = (text: string): string => (/[.!?…]$/.test(text) ? text : `${text}.`)
