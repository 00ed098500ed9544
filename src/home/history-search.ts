/** The logic for searching commands (history-contract.ts) that all home implementations and the owner share. */
import { HeadraceError } from '../std/errors/errors.ts'
import type { StoredOutcome } from './contract.ts'
import { entriesBytesMax, entriesScannedMax, type OutcomeFilter, type OutcomeSummary } from './history-contract.ts'

/** The code of an outcome is searched within this many characters from the start of its document. */
export const bodyStartLength = 2_000

/** Splits a scoped id. The scope of a follow-up's id is its tenant, a space and its number. */
export function partsOfId(scoped: string): { command: string; tenant: string; id: string; isFollowUp: boolean } {
  const [command = '', scope = '', ...id] = scoped.split('/')
  const [tenant = '', number] = scope.split(' ')
  return { command, tenant, id: id.join('/'), isFollowUp: number !== undefined }
}

export function matchesId(filter: Omit<OutcomeFilter, 'status'>, scoped: string): boolean {
  const { command, tenant, id } = partsOfId(scoped)
  return (filter.command ?? command) === command && (filter.tenant ?? tenant) === tenant && (filter.id ?? id) === id
}

/** `body` may be only the start of the document. Quotes in a JSON string are escaped, so the pattern cannot match in the id. */
export function summarizeOutcome({ id, status, body, position, at }: Omit<StoredOutcome, 'digest'>): OutcomeSummary {
  const code = status === 'committed' ? undefined : /,"code":("(?:[^"\\]|\\.)*")/.exec(body.slice(0, bodyStartLength))?.[1]
  return { id, status, position, at, code: code === undefined ? null : (JSON.parse(code) as string) }
}

/** Parses a place in a search, which consists of `count` whole numbers that are joined with dots. */
export function parsePlace(text: string, count: number): number[] {
  const numbers = text.split('.').map((part) => (/^\d{1,16}$/.test(part) ? Number(part) : Number.NaN))
  if (numbers.length === count && numbers.every(Number.isSafeInteger)) return numbers
  throw invalidPlaceError()
}

export const invalidPlaceError = (): HeadraceError =>
  new HeadraceError('parameter-invalid', "before must be the value of 'older' from the previous page of the same search.")

/**
 * Chooses the rows for one page of waiting commands or dead letters. `rows` are the examined rows from the highest
 * position down, and `bytes` is null for a row with another key.
 */
export function chooseEntries(rows: readonly { readonly position: number; readonly bytes: number | null }[]): {
  readonly positions: number[]
  readonly scanned: number
  readonly older: number | null
} {
  const positions: number[] = []
  let [scanned, sum] = [0, 0]
  for (const { position, bytes } of rows) {
    if (sum >= entriesBytesMax) break
    scanned += 1
    if (bytes === null) continue
    positions.push(position)
    sum += bytes
  }
  const isLast = scanned === rows.length && scanned < entriesScannedMax
  return { positions, scanned, older: isLast ? null : (rows[scanned - 1]?.position as number) }
}
