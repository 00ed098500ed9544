/**
 * The registry of simulated SQL statements. A statement is recognized by the text that Headrace generates. Any other
 * text is rejected with an error, so an unsupported statement causes a violation instead of a wrong result.
 */
import type { Result, Server, Session, Statement, Values } from './contract.ts'
import { withoutSchema } from './schemas.ts'
import { SqlError } from './transaction.ts'
import { columnsOf, type Row } from './wire.ts'

/** Creates a simulated statement from a function that never has to wait. */
export const nonBlocking = (run: (session: Session, values: Values) => Result): Statement =>
  // biome-ignore lint/correctness/useYield: it is of the kind that may wait.
  function* (session, values) {
    return run(session, values)
  }

/** A SQL text together with the function that simulates it. */
export interface ParsedStatement {
  readonly text: string
  readonly run: Statement
  /** True if the statement begins or ends a transaction, or changes a setting. All other statements run inside a transaction. */
  readonly isControl: boolean
  /** Present if the statement uses the home of a partition. `text` then names the default schema, and `sentText` the real one. */
  readonly partition?: number
  readonly sentText?: string
}

const statements = new Map<string, ParsedStatement>()

/** Registers the simulation of an exact SQL text. `entry` is either the text or an object that contains the text. */
export function register(entry: string | { readonly text: string }, statement: Statement): void {
  const text = typeof entry === 'string' ? entry : entry.text
  statements.set(text, { text, run: statement, isControl: false })
}

/** Patterns for statements that contain literal values. Such texts are too many to cache, so each is parsed whenever it arrives. */
const patterns: { readonly pattern: RegExp; readonly make: (...parts: string[]) => Statement; readonly isControl: boolean }[] = []
export function registerPattern(pattern: RegExp, make: (...parts: string[]) => Statement, isControl = false): void {
  patterns.push({ pattern, make, isControl })
}

/** Creates the simulation of a SQL text that arrives for the first time. Returns null if this parser does not recognize the text. */
export type Parser = (text: string, server: Server) => Statement | null
const parsers: Parser[] = []
export function registerParser(parser: Parser): void {
  parsers.push(parser)
}

export function parseStatement(sentText: string, server: Server): ParsedStatement {
  const { partition, plainText } = withoutSchema(sentText)
  const statement = parsePlain(plainText, server)
  return partition === undefined ? statement : { ...statement, partition, sentText }
}

function parsePlain(text: string, server: Server): ParsedStatement {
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

/** Parses BEGIN, COMMIT, ROLLBACK, savepoint statements and SET. Returns null for any other statement. */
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
