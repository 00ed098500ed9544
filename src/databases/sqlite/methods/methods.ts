/**
 * The bulk verbs on one SQLite connection: statements are built once per shape
 * and kept prepared.
 *
 * SQLite has no round trip to save, but each run of a statement costs as much as
 * the row itself. Measured per row, in microseconds: inserts one by one 1.9, 32
 * in one statement 0.9, over json_each 1.4; updates one by one 2.2, over
 * json_each 2.3; reads one by one 2.6, by `in (?, …)` 2.0, over json_each 1.7.
 * So inserts go by 32, reads by json_each where JSON says the same as the
 * values, and updates one by one.
 *
 * Which values are one key, the column says, by its affinity and its collation. So
 * a value is always compared with the column, and never with another value here.
 */
import type { DatabaseSyncInstance, StatementSyncInstance } from '@photostructure/sqlite'
import type { Row, Selecting, SqlValue } from '../../contract.ts'
import { isDate } from '../../../std/date.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isStorable } from '../../../std/text/storable-text.ts'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import type { Inserting, SqlVerb, Upserting, Verb as VerbOf } from '../../sql/method-calls.ts'
import { keyText } from '../../sql/key-text.ts'
import { type Spreading, spreadLists } from '../../sql/list-parameters.ts'
import { notReturned, placesColumn } from '../../sql/returning.ts'
import { changedColumns, columnsBeside, Names, refuseOwnTables, statementRefused, valueRefused } from '../../sql/validation.ts'
import { allRows, type Bound, isTooLarge, semicolons } from './all-rows.ts'
import { canGrow, asStatementFailure } from '../full-errors.ts'
import { isLarge, OldKeys, operandsOf } from './large-numbers.ts'
import { type RowSet, rowSetOf } from './packed-rows.ts'
import { predicatesOf, TableKeys } from '../catalog/table-keys.ts'

/** A call with its arguments, whose rows are packed. */
export type Verb = VerbOf<RowSet>

/** Prepared statements kept per connection; the one unused for longest goes first. */
const statementsMax = 256
/** Rows of one insert; what is left goes by the next smaller size. */
const insertSizes = [32, 8, 1]
/** SQLite takes 32,766 parameters in a statement; a wide table has fewer rows in one. */
const parametersMax = 4_096

const refusedStatement =
  /^(?:\s|--[^\n]*\n|\/\*[\s\S]*?\*\/|;)*(begin|commit|end|rollback|savepoint|release|attach|detach|pragma|vacuum|create|alter|drop|reindex|analyze)\b/i
const onlyComments = /^(?:\s|;|--[^\n]*|\/\*[\s\S]*?\*\/)*$/

const lists: Spreading = { pads: true }

export class Verbs {
  readonly #name: string
  readonly #names: Names
  readonly #database: DatabaseSyncInstance
  readonly #statements = new Map<string, StatementSyncInstance>()
  /** Of the app's statements that have had a large number. */
  readonly #operands = new WeakMap<StatementSyncInstance, readonly boolean[]>()
  readonly #oldKeys: OldKeys
  readonly #keys: TableKeys
  readonly #readOnly: boolean

  constructor(name: string, database: DatabaseSyncInstance, { readOnly = false } = {}) {
    this.#name = name
    this.#names = new Names(name, { quote: '"', lengthMax: 128, hasSchemas: false })
    this.#database = database
    this.#readOnly = readOnly
    const ask = (text: string, values: RowSet['values']): Row[] =>
      this.#attempt(text, (statement) =>
        allRows(
          database,
          statement,
          values.map((value) => bound(value, 'a key')),
        ),
      )
    this.#oldKeys = new OldKeys(name, this.#names, ask)
    this.#keys = new TableKeys(ask)
  }

  /** Rows for reads, the number of rows changed for writes. */
  run(verb: Verb): RowSet | number {
    switch (verb.verb) {
      case 'sql':
        return this.#sql(verb)
      case 'selectIn':
        return this.#selectIn(verb.table, verb.column, verb.values, verb.options)
      case 'selectKeys':
        return this.#selectEach(verb.table, this.#oldKeys.toFind(verb.table, verb.rows.columns, verb.rows), verb.options)
      case 'insertMany':
        return this.#insertMany(verb.table, this.#oldKeys.toStore(verb.table, verb.rows), verb.options)
      case 'updateMany':
        return this.#changeMany(verb.table, verb.key, verb.rows, (column) => `${column} = ?`)
      case 'addMany':
        return this.#changeMany(verb.table, verb.key, verb.rows, (column) => `${column} = ${column} + ?`)
      case 'upsertMany':
        return this.#upsertMany(verb.table, verb.key, this.#oldKeys.toStore(verb.table, verb.rows), verb.options)
      case 'deleteIn':
        return this.#delete(verb.table, this.#keysIn(verb.table, verb.column, verb.values))
      case 'deleteKeys':
        return this.#delete(verb.table, this.#oldKeys.toFind(verb.table, verb.rows.columns, verb.rows))
    }
  }

  #sql(verb: SqlVerb): RowSet {
    const { parts, values } = spreadLists(verb, lists)
    const text = values.some(isTiny) ? withTinyNumbers(parts, values) : parts.join('?')
    const refused = refusedStatement.exec(text)?.[1]
    if (refused !== undefined) throw statementRefused(refused, this.#name)
    refuseOwnTables(text, this.#name)
    if (!isOneStatement(text))
      throw new HeadraceError(
        'statement-refused',
        `Only the first of several statements would run on '${this.#name}'. Pass one statement at a time to sql.`,
      )
    return this.#attempt(text, (statement) =>
      rowsOf(
        this.#database,
        statement,
        values.map((value, index) =>
          isLarge(value) && this.#operandsOf(statement, parts)[index] ? value : bound(value, `parameter ${index + 1}`),
        ),
      ),
    )
  }

  #operandsOf(statement: StatementSyncInstance, parts: readonly string[]): readonly boolean[] {
    const operands = this.#operands.get(statement) ?? operandsOf(parts)
    this.#operands.set(statement, operands)
    return operands
  }

  /** The values that a verb looks for in one column, each once. */
  #keysIn(table: string, column: string, values: readonly SqlValue[]): RowSet {
    const columns = [column]
    return this.#oldKeys.toFind(table, columns, { columns, values: [...new Set(values)], even: true })
  }

  #selectIn(table: string, column: string, given: readonly SqlValue[], options: Selecting): RowSet {
    const keys = this.#keysIn(table, column, given)
    const { values } = keys
    const head = `select ${this.#wanted(options)} from ${this.#names.table(table)} where ${this.#names.column(column)}`
    if (values.length === 1 && !isTiny(values[0]))
      return this.#attempt(`${head} = ?${limitOf(options)}`, (statement) => rowsOf(this.#database, statement, [bound(values[0], column)]))
    const json = asJson(values, column)
    if (json === null) return this.#selectEach(table, keys, options)
    // The plus takes the affinity of json_each from the values, so that they get that of the column.
    return this.#attempt(`${head} in (select +value from json_each(?))${limitOf(options)}`, (statement) =>
      rowsOf(this.#database, statement, [json]),
    )
  }

  /** Key by key. Two keys find the same rows or no common one, so the first row that a key finds tells whether its rows are new. */
  #selectEach(table: string, keys: RowSet, options: Selecting): RowSet {
    const by = keys.columns.map((column) => this.#names.column(column))
    const stored = `${by.map((column) => `quote(${column})`).join(" || ',' || ")} as headrace_key`
    const text = `select ${this.#wanted(options)}, ${stored} from ${this.#names.table(table)} where ${by.map((column) => `${column} = ?`).join(' and ')}${limitOf(options)}`
    return this.#attempt(text, (statement) => {
      const seen = new Set<unknown>()
      const values: (SqlValue | undefined)[] = []
      let columns: readonly string[] = []
      let rowsLeft = options.limit ?? Number.POSITIVE_INFINITY
      for (let start = 0; start < keys.values.length && rowsLeft > 0; start += by.length) {
        const key = keys.values.slice(start, start + by.length)
        const found = rowsOf(
          this.#database,
          key.some(isTiny) ? this.#prepared(withTinyNumbers(text.split('?'), key)) : statement,
          keys.columns.map((column, place) => bound(key[place], column)),
        )
        const keyAt = found.columns.length - 1
        if (keyAt < 0 || seen.has(found.values[keyAt])) continue
        seen.add(found.values[keyAt])
        columns = found.columns
        rowsLeft -= found.values.length / columns.length
        for (let at = 0; at < found.values.length; at++) if (at % columns.length !== keyAt) values.push(found.values[at])
      }
      return { columns: columns.slice(0, -1), values, even: true }
    })
  }

  #wanted({ columns }: Selecting): string {
    return columns === undefined ? '*' : this.#names.columns(columns)
  }

  #insertMany(table: string, rows: RowSet, { onConflict, returning }: Inserting): RowSet | number {
    const head = `insert into ${this.#names.table(table)} (${this.#names.columns(rows.columns)}) values `
    const tail = onConflict === 'ignore' ? ' on conflict do nothing' : ''
    return returning === undefined
      ? this.#insertByMany(head, rows, tail)
      : this.#insertReturning(table, head, rows, tail, returning, onConflict ?? 'fail')
  }

  #changeMany(table: string, key: readonly string[], rows: RowSet, assignment: (column: string) => string): number {
    const others = columnsBeside(key, rows.columns, this.#name)
    if (others.length === 0) return 0
    const text = `update ${this.#names.table(table)} set ${others.map((column) => assignment(this.#names.column(column))).join(', ')} where ${key.map((column) => `${this.#names.column(column)} = ?`).join(' and ')}`
    return this.#eachRow(text, [...others, ...key], this.#oldKeys.toFind(table, key, rows))
  }

  /** Rows in the order given; one that meets an earlier one of the same statement sees it. */
  #upsertMany(table: string, key: readonly string[], rows: RowSet, options: Upserting): RowSet | number {
    const { add, returning } = options
    const keys = this.#keys.of(table)
    const target = this.#names.table(table)
    const isPrimary = (name: string): boolean => keys.primary.includes(name.toLowerCase())
    const changes = changedColumns(key, columnsBeside(key, rows.columns, this.#name), options, isPrimary).map((name) => {
      const column = this.#names.column(name)
      return add?.includes(name) ? `${column} = ${target}.${column} + excluded.${column}` : `${column} = excluded.${column}`
    })
    const conflict = ` on conflict (${this.#names.columns(key)})`
    // DO NOTHING does not return the row that it meets.
    if (returning !== undefined && changes.length === 0) changes.push(`"${key[0]}" = "${key[0]}"`)
    const action = ` do ${changes.length === 0 ? 'nothing' : `update set ${changes.join(', ')}`}`
    const predicates = predicatesOf(keys, key)
    const head = `insert into ${target} (${this.#names.columns(rows.columns)}) values `
    const tail = predicates.length === 0 ? `${conflict}${action}` : predicates.map((where) => `${conflict} ${where}${action}`).join('')
    if (returning === undefined) return this.#insertByMany(head, rows, tail)
    return this.#insertReturning(table, head, rows, tail, returning, 'update')
  }

  /** Row by row, since RETURNING has no order. Where two write one row, both get what the later one has left. */
  #insertReturning(
    table: string,
    head: string,
    { columns, values, even }: RowSet,
    tail: string,
    returning: readonly string[],
    onConflict: 'fail' | 'ignore' | 'update',
  ): RowSet {
    const { identity, hasTriggers } = this.#keys.of(table)
    const wanted = [...new Set(returning)]
    const selected = [...wanted.map((column) => this.#names.column(column)), ...identity]
      .map((column, place) => `${column} as c${place}`)
      .join(', ')
    const parts = [`${head}(`, ...columns.slice(1).map(() => ', '), `)${tail} returning ${selected}`]
    const text = parts.join('?')
    if (!even || columns.length === 0) throw this.#unevenRows(text)
    const written = new Map<unknown, { row: SqlValue[]; places: number[] }>()
    for (let start = 0, place = 1; start < values.length; start += columns.length, place++) {
      const given = values.slice(start, start + columns.length)
      const parameters = columns.map((column, index) => bound(given[index], column))
      const row = this.#attempt(given.some(isTiny) ? withTinyNumbers(parts, given) : text, (statement) => onlyRow(statement, parameters))
      if (row === null && onConflict !== 'ignore') throw notReturned(place, table)
      if (row === null) continue
      const same = onConflict === 'update' ? keyText(row.slice(wanted.length)) : place
      const places = written.get(same)?.places ?? []
      places.push(place)
      written.set(same, { row, places })
    }
    // RETURNING does not see what AFTER triggers write, and only those can set a column.
    if (hasTriggers && identity.length > 0) {
      const again = `select ${selected} from ${this.#names.table(table)} where ${identity.map((column) => `${column} = ?`).join(' and ')}`
      for (const each of written.values()) {
        const key = each.row.slice(wanted.length).map((value) => bound(value, 'a key'))
        each.row = this.#attempt(again, (statement) => onlyRow(statement, key)) ?? each.row
      }
    }
    const answered = [...written.values()].flatMap(({ row, places }) => [...row.slice(0, wanted.length), places.join()])
    return { columns: [...wanted, placesColumn], values: answered, even }
  }

  #insertByMany(head: string, rows: RowSet, tail: string): number {
    const { columns, values } = rows
    const one = `(${columns.map(() => '?').join(', ')})`
    const textOf = (count: number): string => `${head}${Array(count).fill(one).join(', ')}${tail}`
    if (!rows.even) throw this.#unevenRows(textOf(1))
    if (values.some(isTiny)) return this.#eachRow(textOf(1), columns, rows)
    let changed = 0
    let next = 0
    for (const count of insertSizes) {
      const size = count * columns.length
      if (values.length - next < size || (count > 1 && size > parametersMax)) continue
      this.#attempt(textOf(count), (statement) => {
        for (; values.length - next >= size; next += size) {
          const parameters: Bound[] = []
          for (let index = 0; index < size; index++) parameters.push(bound(values[next + index], columns[index % columns.length] as string))
          changed += Number(statement.run(...parameters).changes)
        }
      })
    }
    return changed
  }

  /** Runs the statement for each row, with the values of `columns` in their order. */
  #eachRow(text: string, columns: readonly string[], { columns: given, values, even }: RowSet): number {
    if (!even) throw this.#unevenRows(text)
    const places = columns.map((column) => given.indexOf(column))
    const hasTiny = values.some(isTiny)
    return this.#attempt(text, (statement) => {
      let changed = 0
      const parameters: Bound[] = []
      for (let start = 0; start < values.length; start += given.length) {
        for (let index = 0; index < places.length; index++)
          parameters[index] = bound(values[start + (places[index] as number)], columns[index] as string)
        const fitting = hasTiny
          ? this.#prepared(
              withTinyNumbers(
                text.split('?'),
                places.map((place) => values[start + place]),
              ),
            )
          : statement
        changed += Number(fitting.run(...parameters).changes)
      }
      return changed
    })
  }

  #delete(table: string, keys: RowSet): number {
    const where = keys.columns.map((column) => `${this.#names.column(column)} = ?`).join(' and ')
    return this.#eachRow(`delete from ${this.#names.table(table)} where ${where}`, keys.columns, keys)
  }

  #attempt<T>(text: string, use: (statement: StatementSyncInstance) => T): T {
    try {
      return use(this.#prepared(text))
    } catch (error) {
      const known = sqliteError(this.#name, error, text)
      if (this.#readOnly && known.code === 'data-unreadable')
        throw new HeadraceError('statement-refused', `A query may only read, but this statement writes to '${this.#name}': ${text}`, {
          cause: error,
        })
      throw known.code === 'disk-full' && canGrow(this.#database) ? asStatementFailure(known) : known
    }
  }

  #prepared(text: string): StatementSyncInstance {
    const known = this.#statements.get(text)
    if (known !== undefined) {
      this.#statements.delete(text)
      this.#statements.set(text, known)
      return known
    }
    const statement = this.#database.prepare(text)
    this.#statements.set(text, statement)
    if (this.#statements.size > statementsMax) {
      const [oldest] = this.#statements.keys()
      if (oldest !== undefined) this.#statements.delete(oldest)
    }
    return statement
  }

  #unevenRows(text: string): HeadraceError {
    return new HeadraceError('sql-failed', `The rows given to '${this.#name}' do not all have the same columns: ${text}`)
  }
}

const limitOf = ({ limit }: Selecting): string => (limit === undefined ? '' : ` limit ${Math.trunc(limit)}`)

/** SQLite runs the first statement of a text and says nothing of the rest. */
function isOneStatement(text: string): boolean {
  if (!text.includes(';')) return true
  for (const match of text.matchAll(semicolons)) {
    if (match[0] === ';') return onlyComments.test(text.slice(match.index))
  }
  return true
}

/** A value as the driver takes it. What it would bind as something else is refused: the driver cuts texts at a zero character, and makes null of NaN. */
function bound(value: SqlValue | undefined, column: string): Bound {
  switch (typeof value) {
    case 'string':
      if (!isStorable(value))
        throw new HeadraceError(
          'sql-failed',
          `The string for '${column}' has a zero character or half a surrogate pair, which SQLite cannot store.`,
        )
      return value
    case 'number':
      if (value === (value | 0)) return value
      // The driver binds them as doubles: a text column would keep '4915112345678.0', and a sum beyond 2^53 be rounded.
      if (Number.isSafeInteger(value)) return BigInt(value)
      if (Number.isNaN(value)) throw valueRefused(value, column)
      return isTiny(value) ? value.toExponential(18) : value
    case 'bigint':
      return value
    case 'boolean':
      return value ? 1 : 0
    default:
      if (value === null || value instanceof Uint8Array) return value
      if (isDate(value) && !Number.isNaN(value.getTime())) return value.toISOString()
      throw valueRefused(value, column)
  }
}

/** The driver binds 0 for a number that is a tiny bit above 0 or -1. Such a number is bound as text, and its statement converts it back. */
const isTiny = (value: SqlValue | undefined): boolean =>
  typeof value === 'number' && !Number.isInteger(value) && value - Math.floor(value) < Number.EPSILON

const withTinyNumbers = (parts: readonly string[], values: RowSet['values']): string =>
  parts.reduce((text, part, index) => `${text}${isTiny(values[index - 1]) ? '(0.0 + ?)' : '?'}${part}`)

function isSafe(value: bigint): boolean {
  return value <= BigInt(Number.MAX_SAFE_INTEGER) && value >= BigInt(Number.MIN_SAFE_INTEGER)
}

/** The values as a JSON list, or null when it would not say the same: of bytes, and of doubles, whose digits it rounds. */
function asJson(values: RowSet['values'], column: string): string | null {
  const plain: Bound[] = []
  for (const each of values) {
    if (isTiny(each)) return null
    const value = Number.isSafeInteger(each) ? (each as number) : bound(each, column)
    if (typeof value === 'string' || Number.isSafeInteger(value)) plain.push(value)
    else if (typeof value === 'bigint' && isSafe(value)) plain.push(Number(value))
    else return null
  }
  return JSON.stringify(plain)
}

const narrowed = <Value>(value: Value): Value | number => (typeof value === 'bigint' && isSafe(value) ? Number(value) : value)

/** The values of a statement that has one row at most. By `get`, whose errors have a code, unlike those of `all`. */
function onlyRow(statement: StatementSyncInstance, parameters: readonly Bound[]): SqlValue[] | null {
  statement.setReadBigInts(true)
  try {
    const row = statement.get(...parameters) as Row | undefined
    return row === undefined ? null : Object.values(row).map(narrowed)
  } finally {
    statement.setReadBigInts(false)
  }
}

/**
 * The rows of a statement. Integers beyond 2^53 come as bigint. The driver
 * refuses them unless asked, so a read that meets one is repeated; a statement
 * that changes rows must not be, and reads them as bigint from the start.
 */
function rowsOf(database: DatabaseSyncInstance, statement: StatementSyncInstance, parameters: readonly Bound[]): RowSet {
  const readsOnly = /^\s*(select|values)\b/i.test(statement.sourceSQL)
  if (readsOnly) {
    try {
      return rowSetOf(allRows(database, statement, parameters))
    } catch (error) {
      if (!isTooLarge(error)) throw error
    }
  }
  statement.setReadBigInts(true)
  try {
    // Unlike those of `all`, the errors of `run` have a code, also when they end the transaction.
    if (statement.columns().length === 0) {
      statement.run(...parameters)
      return rowSetOf([])
    }
    const { columns, values } = rowSetOf(allRows(database, statement, parameters))
    return { columns, values: values.map(narrowed), even: true }
  } finally {
    statement.setReadBigInts(false)
  }
}
