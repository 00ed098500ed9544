/**
 * Converts the journal of a run (a started saga) into lines for display. Each call to a step gets one line, which
 * covers all of its attempts. Each decision, parking or redrive of the run also gets one line.
 */
import type { RunError, RunRecord } from '../../../components/transaction/orchestrator/journal.ts'

export interface JournalLine {
  /** The position of the line's first record in the journal, starting at 1. */
  readonly number: number
  /** Empty if the line is about the whole run. */
  readonly step: string
  readonly operation: string
  /** The first and the last attempt. Null if the line does not describe a call. */
  readonly attempts: readonly [number, number] | null
  /** The result of the call, or the event that changed the run. 'open' means that the call started, but no result is recorded. */
  readonly end: 'done' | 'failed' | 'refused' | 'open' | 'forward' | 'back' | 'parked' | 'redriven'
  readonly result?: unknown
  readonly error?: RunError
  /** The errors of the attempts that were retried, each with the number of the attempt. A repeated error appears once. */
  readonly retried?: readonly { readonly attempt: number; readonly error: RunError }[]
  /** The time of the event in milliseconds since 1970, if the journal records it. */
  readonly at?: number
}

type MutableLine = { -readonly [K in keyof JournalLine]: JournalLine[K] }

export function journalLines(records: readonly RunRecord[]): JournalLine[] {
  const lines: MutableLine[] = []
  const openCalls = new Map<string, MutableLine>()
  for (const [index, record] of records.entries()) {
    const number = index + 1
    const runLevelLine = { number, step: '', operation: '', attempts: null }
    switch (record.kind) {
      case 'call': {
        const { branch, operation, attempt, previousError } = record
        const openLine = openCalls.get(`${branch}/${operation}`)
        if (openLine?.attempts != null) {
          openLine.attempts = [openLine.attempts[0], attempt]
          if (previousError !== undefined) openLine.retried = [...(openLine.retried ?? []), { attempt: attempt - 1, error: previousError }]
          break
        }
        const line: MutableLine = { number, step: branch, operation, attempts: [attempt, attempt], end: 'open' }
        openCalls.set(`${branch}/${operation}`, line)
        lines.push(line)
        break
      }
      case 'done':
      case 'failed': {
        const key = `${record.branch}/${record.operation}`
        const line = openCalls.get(key)
        if (line === undefined) break
        openCalls.delete(key)
        if (record.kind === 'done') {
          line.end = 'done'
          if (record.result !== undefined) line.result = record.result
        } else {
          line.end = record.certain ? 'refused' : 'failed'
          line.error = record.error
        }
        break
      }
      case 'decided':
        lines.push({ ...runLevelLine, end: record.decision, ...(record.error === undefined ? {} : { error: record.error }) })
        break
      case 'parked': {
        const key = `${record.error.branch}/${record.error.operation}`
        const line = openCalls.get(key)
        if (line !== undefined) Object.assign(line, { end: 'failed', error: record.error })
        lines.push({ ...runLevelLine, end: 'parked', error: record.error })
        break
      }
      case 'redriven':
        // Calls after a redrive get new lines, instead of extending the lines of the earlier attempts.
        openCalls.clear()
        lines.push({ ...runLevelLine, end: 'redriven', ...(record.at === undefined ? {} : { at: record.at }) })
        break
    }
  }
  return lines
}
