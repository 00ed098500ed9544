/**
 * The bulk verbs as one statement each, whatever the number of rows: the rows
 * travel as one array per column, of the type that the column has in the
 * catalog, and are unnested by the server. A row alone travels as its values: its
 * statement is planned and run faster.
 *
 * Rows count one by one, in their order, as if each were a statement of its own:
 * of two rows for one key the later one wins, amounts to add are summed up. A
 * statement that changes a row twice cannot do that, so rows that may share a
 * key are first brought together by the server, which knows what is equal
 * (`duplicate-keys.ts`).
 *
 * Types are remembered, and another program may change a column at any time: a
 * value would be cast to the old type first, and lose what that does not hold. So
 * each statement names the types that it was made for, in a condition that the
 * server checks when it parses the statement, and that is true before it is
 * planned. A column of another type makes the statement fail before it has done
 * anything. The condition is no WITH, which tables with rules refuse.
 *
 * RETURNING cannot name the given row that it belongs to. But the server takes one
 * given row, writes it and returns it before it takes the next. So the condition
 * notes the place of each in a setting of the transaction, and RETURNING reads that.
 */
import type { Row, SqlValue, Selecting } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown.ts'
import type { Inserting, SqlVerb, TableVerb, Upserting } from '../../sql/method-calls.ts'
import { isList, partsForArrays } from '../../sql/list-parameters.ts'
import { mustAnswerAll, placesColumn, placesOf } from '../../sql/returning.ts'
import { changedColumns, columnsBeside, columnsOf, Names } from '../../sql/validation.ts'
import type { ColumnType, Table, TableTypes } from '../catalog/table-metadata.ts'
import { apartByIndex, identityOf, isOn, mustGoInTurn, predicatesOf, quoted } from './partial-indexes.ts'
import { collated, type Groups, groupsOf, mayRepeat, overriding } from './duplicate-keys.ts'
import { statementText } from './raw-sql.ts'
import { sameType, typesCheck } from '../../../connections/postgres/errors.ts'
import { arrayOf, asText, bound } from './values.ts'

export interface Answer {
  readonly rows: Row[]
  readonly rowCount: number | null
}

export interface Statement {
  readonly text: string
  readonly values: readonly (string | Buffer | null)[]
  /** Further values that it runs with, one after the other, before `values` (`partial-indexes.ts`). */
  readonly earlier?: readonly Statement['values'][]
  /** Whether it may return rows. */
  readonly rows: boolean
  /** What the verb resolves with. */
  read(answer: Answer): Row[] | number
  /** What it rejects with, where that is not the error of the server. */
  explain?(error: unknown): HeadraceError | null
}

const readRows = ({ rows }: Answer): Row[] => rows
const readCount = ({ rowCount }: Answer): number => rowCount ?? 0

const readAll =
  (given: readonly Row[], table: string) =>
  ({ rows }: Answer): Row[] => {
    mustAnswerAll(rows, placesOf(given), table)
    return rows
  }

const noSuchColumn = '42703'
/** The SQLSTATE of an ON CONFLICT that names no unique key. */
const noSuchKey = '42P10'

export class Verbs {
  readonly names: Names
  readonly #name: string

  constructor(name: string) {
    this.#name = name
    this.names = new Names(name, { quote: '"', lengthMax: 63 })
  }

  sql(verb: SqlVerb): Statement {
    return {
      text: statementText(partsForArrays(verb), this.#name),
      values: verb.values.map((value, index) => {
        const where = `parameter ${index + 1}`
        return isList(value) ? arrayOf(value, where) : bound(value, where)
      }),
      rows: true,
      read: readRows,
    }
  }

  /** `known`: its table, as it is remembered. */
  statement(verb: TableVerb, known: Table): Statement {
    const { types } = known
    const { table } = verb
    switch (verb.verb) {
      case 'selectIn':
        return this.#selectIn(types, table, verb.column, verb.values, verb.options)
      case 'selectKeys':
        return this.#selectKeys(types, table, verb.rows, verb.options)
      case 'deleteIn':
        return this.#deleteIn(types, table, verb.column, verb.values)
      case 'deleteKeys':
        return this.#deleteKeys(types, table, verb.rows)
      case 'insertMany':
        return this.#insertMany(types, table, verb.rows, verb.options)
      case 'updateMany':
        return this.#changeMany(types, table, verb.key, verb.rows, 'set')
      case 'addMany':
        return this.#changeMany(types, table, verb.key, verb.rows, 'add')
      case 'upsertMany':
        return this.#upsertMany(known, table, verb.key, verb.rows, verb.options)
    }
  }

  #selectIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[], options: Selecting): Statement {
    const wanted = options.columns === undefined ? '*' : this.names.columns(options.columns)
    const by = this.names.column(column)
    return {
      text: `select ${wanted} from ${this.names.table(table)}${this.#same(types, table, [column])}and ${by} ${this.#isOneOf(types, table, column, values)}${endOfSelect(by, options)}`,
      values: [valuesOf(values, column)],
      rows: true,
      read: readRows,
    }
  }

  #selectKeys(types: TableTypes, table: string, keys: readonly Row[], options: Selecting): Statement {
    const { columns, lock } = options
    const { set, by, where } = this.#matching(types, table, keys)
    const wanted = columns === undefined ? 't.*' : columns.map((column) => `t.${this.names.column(column)}`).join(', ')
    return {
      text: `select ${wanted} from ${this.names.table(table)} as t${where}${endOfSelect(by, options)}${lock === true ? ' of t' : ''}`,
      values: set.values,
      rows: true,
      read: readRows,
    }
  }

  #deleteKeys(types: TableTypes, table: string, keys: readonly Row[]): Statement {
    const { set, where } = this.#matching(types, table, keys)
    return { text: `delete from ${this.names.table(table)} as t${where}`, values: set.values, rows: false, read: readCount }
  }

  /** The condition for the rows of `t` that have one of these keys, and the list of the key's columns. */
  #matching(types: TableTypes, table: string, keys: readonly Row[]): { set: RowSet; by: string; where: string } {
    const set = this.#rows(types, table, keys)
    const by = set.columns.map((column) => `t.${this.names.column(column)}`)
    // The server may make the keys distinct, in their own collation, and then join them: a row would come once for each spelling.
    const value = (column: string): string => collated(set.value(column), this.names.table(table), column, this.#type(types, table, column))
    const match = set.columns.map((column, place) => `${by[place]} = ${value(column)}`).join(' and ')
    const condition = set.source === null ? match : `exists (select 1 from ${set.source} where ${match})`
    return { set, by: by.join(', '), where: `${this.#same(types, table, set.columns, set.columns)}and ${condition}` }
  }

  #insertMany(types: TableTypes, table: string, rows: readonly Row[], { onConflict, returning, setsIdentity }: Inserting): Statement {
    const set = this.#rows(types, table, rows)
    const conflict = onConflict === 'ignore' ? 'on conflict do nothing' : ''
    const source = returning === undefined ? set.source : placed(set)
    const head = `insert into ${this.names.table(table)} (${set.list}) ${identityClause(setsIdentity)}${set.select(source)}${this.#same(types, table, set.columns)}`
    if (returning === undefined) return { text: `${head}${conflict}`, values: set.values, rows: false, read: readCount }
    const read = onConflict === 'ignore' ? readRows : readAll(rows, table)
    return { text: this.#returning(head, conflict, source, returning), values: set.values, rows: true, read }
  }

  #changeMany(types: TableTypes, table: string, key: readonly string[], rows: readonly Row[], how: 'set' | 'add'): Statement {
    const set = this.#rows(types, table, rows)
    const others = columnsBeside(key, set.columns, this.#name)
    if (others.length === 0) return { text: 'select 1 where false', values: [], rows: false, read: () => 0 }
    const target = this.names.table(table)
    const match = key
      .map((column) => `t.${this.names.column(column)} = ${set.value(column)}${overriding(this.#type(types, table, column))}`)
      .join(' and ')
    const where = `${this.#same(types, table, set.columns, key)}and ${match}`
    const assignments = others.map((column) => {
      const name = this.names.column(column)
      return how === 'add' ? `${name} = t.${name} + ${set.value(column)}` : `${name} = ${set.value(column)}`
    })
    const update = `update ${target} as t set ${assignments.join(', ')}`
    if (!mayRepeat(key, rows, types)) {
      const from = set.source === null ? '' : ` from ${set.source}`
      return { text: `${update}${from}${where}`, values: set.values, rows: false, read: readCount }
    }
    const groups = groupsOf({ table: target, key, rows, types, place: set.place }, 'found')
    const chosen = together(set, groups, others, how === 'add' ? others : [])
    return {
      text: `with s as (select ${chosen}, count(*) as times from ${set.numbered} group by ${groups.by}), changed as (${update} from s${where} returning s.times) select coalesce(sum(times), 0)::bigint as changed from changed`,
      values: set.values,
      rows: true,
      read: ({ rows: [row] }) => Number(row?.['changed'] ?? 0),
    }
  }

  #upsertMany({ types, uniqueKeys }: Table, table: string, key: readonly string[], rows: readonly Row[], options: Upserting): Statement {
    const { add = [], returning, setsIdentity } = options
    let set = this.#rows(types, table, rows)
    const target = this.names.table(table)
    const isPrimary = (column: string): boolean => uniqueKeys.some((each) => each.isPrimary && each.columns.includes(column))
    const changed = changedColumns(key, columnsBeside(key, set.columns, this.#name), options, isPrimary)
    const changes = changed.map((column) => {
      const name = this.names.column(column)
      return add.includes(column) ? `${name} = t.${name} + excluded.${name}` : `${name} = excluded.${name}`
    })
    const isKnown = uniqueKeys.some((each) => isOn(each, key))
    // DO NOTHING does not return the row that it meets. To set a column of a unique key would block the inserts of child rows.
    const onlyAsks = returning !== undefined && changes.length === 0
    const spare = onlyAsks && isKnown ? [...types].find(([, { isSpare }]) => isSpare)?.[0] : undefined
    if (onlyAsks) changes.push(`${quoted(spare ?? key[0] ?? '')} = t.${quoted(spare ?? key[0] ?? '')}`)
    const predicates = predicatesOf(uniqueKeys, key)
    const mayMeet = changes.length > 0 && mayRepeat(key, rows, types)
    const goesInTurn = mayMeet && mustGoInTurn(types, predicates, add)
    const repeats = mayMeet && !goesInTurn
    if (goesInTurn) set = this.#rows(types, table, rows.slice(-1))
    let source = returning === undefined ? set.source : placed(set)
    if (repeats) {
      const given = { table: target, key, rows, types, place: set.place }
      const groups = groupsOf(given, 'stored')
      const chosen = together(set, groups, changed, add)
      const from = `from ${set.numbered} group by ${groups.by}${predicates[0] === undefined ? '' : `, ${apartByIndex(given, set.columns, predicates[0])}`}`
      // OFFSET keeps the condition that notes the places from being moved ahead of the sort.
      source =
        returning === undefined
          ? `(select ${chosen} ${from}) as s`
          : `(select ${chosen}, string_agg(nth::text, ',') as places ${from} order by min(nth) offset 0) as s`
    }
    const head = `insert into ${target} as t (${set.list}) ${identityClause(setsIdentity)}${set.select(source)}${this.#same(types, table, set.columns, key)}`
    const index = `(${this.names.columns(key)})${predicates.length === 0 ? '' : ` where ${predicates.join(' and ')}`}`
    const conflict = `on conflict ${index} do ${changes.length === 0 ? 'nothing' : `update set ${changes.join(', ')}`}`
    const statement: Statement = {
      text:
        returning === undefined
          ? `${head}${conflict}`
          : this.#returning(head, conflict, source, returning, goesInTurn ? identityOf(uniqueKeys) : '1'),
      values: set.values,
      rows: returning !== undefined,
      read:
        returning === undefined ? ({ rowCount }) => (repeats && (rowCount ?? 0) > 0 ? rows.length : (rowCount ?? 0)) : readAll(rows, table),
      explain: (error) => (isKnown ? this.#tableChanged(table, spare, error) : null),
    }
    if (!goesInTurn) return statement
    const { columns } = set
    return { ...statement, earlier: rows.slice(0, -1).map((row) => columns.map((column) => asText(row[column], column))) }
  }

  /** An insert that returns these columns. `source` has the column `places`; null: one row, which gets `alone` for it. */
  #returning(head: string, conflict: string, source: string | null, columns: readonly string[], alone = '1'): string {
    const noted = source === null ? '' : "and set_config('headrace.places', s.places::text, true) <> '' "
    const places = source === null ? alone : "current_setting('headrace.places')"
    return `${head}${noted}${conflict} returning ${[...columns.map((column) => this.names.column(column)), places].join(', ')} as ${placesColumn}`
  }

  /** For an upsert by a key that the table had when it was looked up. `spare`: a column that it sets unasked. */
  #tableChanged(table: string, spare: string | undefined, error: unknown): HeadraceError | null {
    if (!HeadraceError.is(error)) return null
    const state = error.details?.['sqlState']
    const lacksSpare = spare !== undefined && state === noSuchColumn && errorMessage(error.cause).includes(`t.${spare}`)
    if (state !== noSuchKey && !lacksSpare) return null
    return new HeadraceError('sql-conflict', `The table '${table}' of PostgreSQL '${this.#name}' was changed. Try again.`, {
      details: { database: this.#name, table },
      cause: error,
    })
  }

  #deleteIn(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): Statement {
    return {
      text: `delete from ${this.names.table(table)}${this.#same(types, table, [column])}and ${this.names.column(column)} ${this.#isOneOf(types, table, column, values)}`,
      values: [valuesOf(values, column)],
      rows: false,
      read: readCount,
    }
  }

  /** The first condition, which names the types of these columns, on a line of its own: messages of errors leave it out. */
  #same(types: TableTypes, table: string, columns: readonly string[], key: readonly string[] = []): string {
    // Nothing but the same type overlaps: operators of other kinds take an int for a bigint, and a date for a moment. So does the && of intarray.
    const same = columns.map((column) => `array[${this.names.column(column)}] ${sameType} null::${this.#type(types, table, column).type}[]`)
    // Texts that were told apart here may be one key in another collation. Nothing can be sorted that has two collations.
    const sorted = key.flatMap((column) => {
      const { isExact, collation } = this.#type(types, table, column)
      return isExact && collation !== null ? [`${this.names.column(column)} || (select '' collate ${collation})`] : []
    })
    const order = sorted.length === 0 ? '' : ` order by ${sorted.join(', ')}`
    return `\n${typesCheck} ${this.names.table(table)} where ${same.join(' and ')}${order}))\n`
  }

  #rows(types: TableTypes, table: string, rows: readonly Row[]): RowSet {
    const columns = columnsOf(rows, table, this.#name)
    const known = columns.map((column) => this.#type(types, table, column))
    const places = new Map(columns.map((column, index) => [column, index]))
    const placeOf = (column: string): number => places.get(column) ?? -1
    const place = (column: string): string => `c${placeOf(column)}`
    const alone = rows.length === 1
    const value = (column: string): string => {
      const type = known[placeOf(column)]
      if (alone) return `$${placeOf(column) + 1}::${type?.type}`
      return type?.viaText === true ? `s.${place(column)}::${type.type}` : `s.${place(column)}`
    }
    const arrays = columns.map((column, index) => this.#parameter(types, table, column, index + 1)).join(', ')
    const names = columns.map(place).join(', ')
    return {
      columns,
      list: this.names.columns(columns),
      source: alone ? null : `unnest(${arrays}) as s (${names})`,
      numbered: `unnest(${arrays}) with ordinality as u (${names}, nth)`,
      values: columns.map((column) =>
        valuesOf(
          rows.map((row) => row[column]),
          column,
        ),
      ),
      place,
      value,
      select: (source) => `select ${columns.map(value).join(', ')}${source === null ? '' : ` from ${source}`}`,
    }
  }

  /** Compares a column with the values of parameter 1: a list, or one. */
  #isOneOf(types: TableTypes, table: string, column: string, values: readonly SqlValue[]): string {
    const known = this.#type(types, table, column)
    const { type, viaText } = known
    const collate = overriding(known)
    if (values.length === 1) return `= $1::${type}${collate}`
    return viaText ? `in (select unnest($1::text[])::${type}${collate})` : `= any($1::${type}[]${collate})`
  }

  /** The cast of a parameter that holds one column of many rows. */
  #parameter(types: TableTypes, table: string, column: string, number: number): string {
    const { type, viaText } = this.#type(types, table, column)
    return `$${number}::${viaText ? 'text' : type}[]`
  }

  #type(types: TableTypes, table: string, column: string): ColumnType {
    this.names.column(column)
    const type = types.get(column)
    if (type !== undefined) return type
    throw new HeadraceError(
      'sql-failed',
      types.size === 0
        ? `PostgreSQL '${this.#name}' has no table '${table}'${table.includes('.') ? '' : " in its search_path. Specify a table in another schema as 'schema.table'"}.`
        : `The table '${table}' of PostgreSQL '${this.#name}' has no column '${column}'.`,
      { details: { database: this.#name, table, ...(types.size === 0 ? {} : { column }) } },
    )
  }
}

interface RowSet {
  readonly columns: readonly string[]
  /** The quoted columns. */
  readonly list: string
  /** Null: one row, whose values are the parameters. */
  readonly source: string | null
  readonly numbered: string
  readonly values: readonly (string | null)[]
  place(column: string): string
  /** A column of `source`, of the type of the table. */
  value(column: string): string
  /** All columns of it. */
  select(source: string | null): string
}

/** The given rows, each with its place. */
const placed = ({ source, numbered }: RowSet): string | null => (source === null ? null : `(select *, nth as places from ${numbered}) as s`)

/** What is selected for one row per key. Of a column that is `changed`: its last value, or the sum of what is added. Of others the first. */
function together(set: RowSet, { keys }: Groups, changed: readonly string[], summed: readonly string[]): string {
  const chosen = set.columns.map((column) => {
    const place = set.place(column)
    const key = keys.get(column)
    if (key !== undefined) return key
    // What is added to nothing is nothing, as when the rows come one by one.
    if (summed.includes(column)) return `case when bool_or(${place} is null) then null else sum(${place}) end as ${place}`
    return `(array_agg(${place} order by nth${changed.includes(column) ? ' desc' : ''}))[1] as ${place}`
  })
  return chosen.join(', ')
}

/** One column of many rows as an array, of one row as itself. */
function valuesOf(values: readonly (SqlValue | undefined)[], column: string): string | null {
  return values.length === 1 ? asText(values[0], column) : arrayOf(values, column)
}

const identityClause = (setsIdentity = false): string => (setsIdentity ? 'overriding system value ' : '')

/** Rows are locked in the order of the key, so that two transactions do not wait for each other. A limit must not wait for a sort of all matches. */
function endOfSelect(by: string, { lock, keepsKeys, limit }: Selecting): string {
  const locking = lock !== true ? '' : keepsKeys === true ? ' for no key update' : ' for update'
  if (limit !== undefined) return ` limit ${Math.trunc(limit)}${locking}`
  return locking === '' ? '' : ` order by ${by}${locking}`
}
