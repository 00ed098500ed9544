/**
 * Statements are known by the text that the code makes. Another text is refused,
 * so what the simulation does not know is a violation, and no wrong answer.
 */
import type { Result, Server, Session, Statement, Values } from './contract.ts'
import { SqlError } from './transaction.ts'
import { columnsOf, type Row } from './wire.ts'

/** A statement that never waits. */
export const nonBlocking = (run: (session: Session, values: Values) => Result): Statement =>
  // biome-ignore lint/correctness/useYield: it is of the kind that may wait.
  function* (session, values) {
    return run(session, values)
  }

/** A statement as it is kept by its text. */
export interface ParsedStatement {
  readonly text: string
  readonly run: Statement
  /** It begins or ends transactions, or sets something; others run in one. */
  readonly isControl: boolean
}

const statements = new Map<string, ParsedStatement>()

/** By the text, or the part of a message that has it. */
export function register(entry: string | { readonly text: string }, statement: Statement): void {
  const text = typeof entry === 'string' ? entry : entry.text
  statements.set(text, { text, run: statement, isControl: false })
}

/** Texts with values in them. They are many, so each is read when it comes. */
const patterns: { readonly pattern: RegExp; readonly make: (...parts: string[]) => Statement; readonly isControl: boolean }[] = []
export function registerPattern(pattern: RegExp, make: (...parts: string[]) => Statement, isControl = false): void {
  patterns.push({ pattern, make, isControl })
}

/** Makes a statement for a text that comes for the first time; null when it is not of its kind. */
export type Parser = (text: string, server: Server) => Statement | null
const parsers: Parser[] = []
export function registerParser(parser: Parser): void {
  parsers.push(parser)
}

export function parseStatement(text: string, server: Server): ParsedStatement {
  const cached = statements.get(text)
  if (cached !== undefined) return cached
  for (const { pattern, make, isControl } of patterns) {
    const found = pattern.exec(text)
    if (found !== null) return { text, run: make(...found.slice(1)), isControl }
  }
  for (const parser of [parseControl, ...parsers]) {
    const run = parser(text, server)
    if (run === null) continue
    const entry = { text, run, isControl: parser === parseControl }
    statements.set(text, entry)
    return entry
  }
  throw new SqlError('42601', `The simulation does not know this statement: ${text}`)
}

export const rowsOf = (columns: string, rows: readonly Row[], tag?: string): Result => ({
  columns: columnsOf(columns),
  rows,
  ...(tag === undefined ? {} : { tag }),
})
export const commandTag = (tag: string, count: number): Result => ({ tag: `${tag} ${count}` })
export const toInteger = (value: string | null | undefined): number | null => (value === null || value === undefined ? null : Number(value))

/** BEGIN, COMMIT, savepoints and settings. */
function parseControl(text: string): Statement | null {
  const word = /^\w+/.exec(text)?.[0].toLowerCase()
  if (word === 'begin')
    return nonBlocking((session) => {
      session.begin()
      return { tag: 'BEGIN' }
    })
  if (word === 'commit')
    return function* (session) {
      if (session.transaction?.failed !== false) {
        session.rollback()
        return { tag: 'ROLLBACK' }
      }
      yield* session.commit()
      return { tag: 'COMMIT' }
    }
  if (word === 'rollback')
    return nonBlocking((session) => {
      if (text === 'rollback') session.rollback()
      else session.transaction?.rollbackToSavepoint()
      return { tag: 'ROLLBACK' }
    })
  if (word === 'savepoint')
    return nonBlocking((session) => {
      session.assertNotAborted()
      session.transaction?.setSavepoint()
      return { tag: 'SAVEPOINT' }
    })
  if (word === 'release')
    return nonBlocking((session) => {
      session.assertNotAborted()
      return { tag: 'RELEASE' }
    })
  const [, local, name, value] = /^set (local )?(\w+) = '?([^']*)'?$/.exec(text) ?? []
  if (name === undefined) return null
  return nonBlocking((session) => {
    session.assertNotAborted()
    const settings = local === undefined ? session.settings : session.transaction?.settings
    settings?.set(name, Number.parseInt(String(value), 10) || 0)
    return { tag: 'SET' }
  })
}
