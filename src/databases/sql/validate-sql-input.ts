/**
 * Validates the identifiers, statements and rows that an app passes to any SQL engine. Table and column names are
 * identifiers from the app's code, never end-user input. They are always quoted.
 */
import type { Row, UpsertOptions } from '../contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isQuotableName } from '../../std/text/sql-names.ts'

/** The identifier rules that differ between engines. */
export interface IdentifierRules {
  readonly quote: '"' | '`'
  readonly lengthMax: number
  /** The unit of `lengthMax`. PostgreSQL counts bytes, and would silently truncate a longer name. Default: 'characters'. */
  readonly lengthUnit?: 'characters' | 'bytes'
  /**
   * If false, `billing.invoice` is one table name, so that an engine without schemas can stand in for a server.
   * Default: true.
   */
  readonly hasSchemas?: boolean
}

const systemPrefix = /headrace_/i
/** Matches the usual names, which need no further checks and no escaping. */
const plainName = /^[A-Za-z_][A-Za-z0-9_$]*$/

/** Throws 'sql-failed' for an invalid name, and 'statement-refused' for one of Headrace's own tables. */
export class IdentifierQuoter {
  readonly #database: string
  readonly #rules: IdentifierRules

  constructor(database: string, rules: IdentifierRules) {
    this.#database = database
    this.#rules = rules
  }

  column(name: string): string {
    return this.#quote('column', name)
  }

  columns(names: readonly string[]): string {
    return names.map((name) => this.column(name)).join(', ')
  }

  table(name: string): string {
    const [schema, table] = splitTableName(name)
    if (systemPrefix.test(table)) throw systemTablesError(this.#database)
    if (schema === null) return this.#quote('table', name)
    const { quote, hasSchemas = true } = this.#rules
    const quoted = `${this.#quote('schema', schema)}.${this.#quote('table', table)}`
    return hasSchemas ? quoted : enclose(name, quote)
  }

  #quote(kind: string, name: string): string {
    const { quote, lengthMax, lengthUnit = 'characters' } = this.#rules
    if (plainName.test(name) && name.length <= lengthMax) return `${quote}${name}${quote}`
    if (isQuotableName(name) && (lengthUnit === 'bytes' ? Buffer.byteLength(name) : name.length) <= lengthMax) return enclose(name, quote)
    throw new HeadraceError(
      'sql-failed',
      `${JSON.stringify(name)} is not a valid ${kind} name on '${this.#database}': use 1 to ${lengthMax} ${lengthUnit}, without control characters.`,
    )
  }
}

const enclose = (name: string, quote: string): string => `${quote}${name.replaceAll(quote, quote + quote)}${quote}`

/** Splits a name at its first dot. Any further dots belong to the table's name. */
export function splitTableName(name: string): [schema: string | null, table: string] {
  const dot = name.indexOf('.')
  return dot < 0 ? [null, name] : [name.slice(0, dot), name.slice(dot + 1)]
}

const systemTablesError = (database: string): HeadraceError =>
  new HeadraceError('statement-refused', `The tables headrace_… of '${database}' belong to Headrace. Use the admin routes to read them.`)

/** Matches string literals and comments. It also matches quoted names, so that a quote inside a name starts no string. */
const quotedOrComment = /("[^"]*"|`[^`]*`|\[[^\]]*\])|'[^']*'|--[^\n]*|\/\*[\s\S]*?\*\//g
/** Matches the syntax with which a string may contain code, or may end at another place than `quotedOrComment` assumes. */
const unusualQuoting = /\\'|\$\w*\$|\bdo\s+(?:language\b|e?')/i
/** Matches a string in the place of a table name, which SQLite accepts. */
const stringAsTable = /(?:\b(?:from|join|into|update(?:\s+or\s+\w+)?)|\.)\s*'headrace_/i

/** Throws 'statement-refused' if a statement mentions one of Headrace's own tables outside of its strings and comments. */
export function refuseSystemTables(text: string, database: string): void {
  if (!systemPrefix.test(text)) return
  const code = unusualQuoting.test(text) ? text : text.replace(quotedOrComment, (_, name = ' ') => name)
  if (systemPrefix.test(code) || stringAsTable.test(text)) throw systemTablesError(database)
}

const inPerform = "Run it in a command's perform function, on a connection of your own."
/** What to do instead of a refused statement, by its first word. */
const alternatives: readonly (readonly [RegExp, string])[] = [
  [
    /^(begin|start|commit|end|rollback|abort|savepoint|release|xa)$/i,
    "Headrace begins and ends the transaction. To undo all writes, return reject(). To undo some, use an ORM's transaction().",
  ],
  [/^(create|alter|drop|rename|grant|revoke|comment)$/i, 'Change the schema in a migration, which runs outside of commands.'],
  [/^(prepare|execute|deallocate)$/i, 'Send the statement itself, with its values as parameters.'],
  [/^(attach|detach|use)$/i, 'Declare the other database in databases.'],
  [/^(lock|unlock)$/i, 'Lock rows with SELECT … FOR UPDATE.'],
  [/^(set|reset|discard)$/i, 'The next command would inherit the change. Pass values as parameters, and change settings on the server.'],
  [/^pragma$/i, "Read a pragma as a table, as in select * from pragma_table_info('item')."],
  [/^truncate$/i, 'Use DELETE, or truncate the table in a perform function, on a connection of your own.'],
  [/^(copy|load)$/i, 'Use insertMany, or run the statement in a perform function, on a connection of your own.'],
]

/** A statement is refused if a rollback cannot undo it, or if it would affect other commands. */
export function statementRefusedError(word: string, database: string): HeadraceError {
  const alternative = alternatives.find(([words]) => words.test(word))?.[1] ?? inPerform
  return new HeadraceError(
    'statement-refused',
    `${word.toUpperCase()} is not allowed inside a command or a query of '${database}'. ${alternative}`,
  )
}

/** Creates the error for a locking read of a view, if the server would return some of its rows without a lock. */
export const unlockedViewError = (view: string, database: string): HeadraceError =>
  new HeadraceError(
    'statement-refused',
    `The database '${database}' may not lock the rows of the view '${view}'. Pass lock: false, and lock the rows of its tables if you need to.`,
  )

/** Throws 'sql-failed' unless all rows have the same columns. */
export function columnsOf(rows: readonly Row[], table: string, database: string): string[] {
  const columns = Object.keys(rows[0] ?? {})
  if (columns.length === 0) throw new HeadraceError('sql-failed', `A row for '${table}' on '${database}' has no columns.`)
  for (const row of rows) {
    if (Object.keys(row).length !== columns.length || !columns.every((column) => Object.hasOwn(row, column)))
      throw new HeadraceError('sql-failed', `The rows given for '${table}' on '${database}' do not all have the same columns.`)
  }
  return columns
}

/** Throws 'sql-failed' if a key column is missing from `columns`. */
export function nonKeyColumns(key: readonly string[], columns: readonly string[], database: string): string[] {
  if (key.length === 0) throw new HeadraceError('sql-failed', `No key column is specified for the rows on '${database}'.`)
  const missing = key.find((column) => !columns.includes(column))
  if (missing !== undefined) throw new HeadraceError('sql-failed', `A row has no value for its key column '${missing}' on '${database}'.`)
  return columns.filter((column) => !key.includes(column))
}

/** Returns the columns that an upsert updates in an existing row. `others` lists the input columns outside `key`. */
export function changedColumns(
  key: readonly string[],
  others: readonly string[],
  { add, insertOnly }: UpsertOptions,
  isPrimary: (column: string) => boolean,
): string[] {
  for (const column of insertOnly ?? []) {
    // If a misspelled name were ignored, the intended column would be overwritten.
    if (!others.includes(column) && !key.includes(column))
      throw new HeadraceError(
        'sql-failed',
        `insertOnly names '${column}', which the rows do not have. Their columns are ${[...key, ...others].join(', ')}.`,
      )
    if (add?.includes(column))
      throw new HeadraceError('sql-failed', `Both add and insertOnly name '${column}': remove it from one of them.`)
  }
  return others.filter((column) => add?.includes(column) || !(insertOnly?.includes(column) || isPrimary(column)))
}
