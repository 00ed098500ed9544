/**
 * The bulk verbs on one connection of MySQL or MariaDB: one statement for a set
 * of rows, or a few when the rows are more than one statement should take.
 *
 * Rows that are to be changed come along as a derived table, joined to the table
 * by its key, in the collation of the key column: compared in another one, every
 * row of the table would be read and locked.
 *
 * Where a row is given twice, the result is as if the rows had come one after
 * the other: additions are summed by the server, of assignments the last counts.
 */
import type { InsertOptions, Row, SelectOptions, SqlValue } from '../contract.ts'
import { HeadraceError } from '../../std/errors.ts'
import type { SqlVerb, Verb } from '../sql/calls.ts'
import { columnsBeside, columnsOf, type Names } from '../sql/rules.ts'
import { type Column, keyOf, type Table } from './catalog.ts'
import { CheckedTables, type CheckedTablesOptions } from './checked-tables.ts'
import type { RunOptions, Connection } from '../../connections/mysql-connection.ts'
import { errno } from '../../connections/mysql-errors.ts'
import { foldsKeys, type KeyColumn, wavesOf } from './folded-keys.ts'
import { statementOf } from './statement.ts'
import { changedBy, matchedBy, type Result, rowsOf } from '../../connections/mysql-results.ts'
import type { Quote } from './values.ts'

/** Rows, and values of an IN list, that one statement takes. Above 1,000, MariaDB turns a list into a join of its own. */
const rowsPerStatementMax = 900
/** Characters of rows that one statement takes, unless the server takes less. */
const statementCharactersMax = 4 * 1024 ** 2
/** Kept free of the server's longest packet for the words of the statement; a character may take three bytes. */
const headBytesMax = 64 * 1024

export interface VerbsOptions extends CheckedTablesOptions {
  readonly names: Names
  readonly quote: Quote
  readonly mariadb: boolean
  /** Called before a statement that may change something is sent. */
  onWrite(): void
}

interface Shaped {
  readonly table: Table
  /** The name of the table, quoted. */
  readonly target: string
  readonly names: readonly string[]
  readonly columns: readonly Column[]
}

/** On one connection: in one transaction, or for one read. */
export class Verbs {
  readonly #options: VerbsOptions
  readonly #tables: CheckedTables

  constructor(options: VerbsOptions) {
    this.#options = options
    this.#tables = new CheckedTables(options)
  }

  /** Rows for reads, the number of rows changed for writes. */
  async run(verb: Verb, connection: Connection, options: RunOptions): Promise<Row[] | number> {
    try {
      return await this.#run(verb, connection, options)
    } catch (error) {
      // It may have failed by what was known of a table that has changed since.
      const isOfTable = HeadraceError.is(error) && error.code === 'sql-failed' && error.details?.['errno'] !== errno.duplicateKey
      if (isOfTable && verb.verb !== 'sql') this.#options.catalog.forget(verb.table)
      throw error
    }
  }

  /** The transaction may have let go of tables, and others may have changed them. */
  recheck(): void {
    this.#tables.recheck()
  }

  async #run(verb: Verb, connection: Connection, options: RunOptions): Promise<Row[] | number> {
    const running = new Running(this.#options, this.#tables, connection, options)
    switch (verb.verb) {
      case 'sql':
        return running.sql(verb)
      case 'selectIn':
        return running.selectIn(verb.table, verb.column, verb.values, verb.options)
      case 'selectKeys':
        return running.selectKeys(verb.table, verb.rows, verb.options)
      case 'insertMany':
        return running.insertMany(verb.table, verb.rows, verb.options)
      case 'updateMany':
        return running.updateMany(verb.table, verb.key, verb.rows)
      case 'addMany':
        return running.addMany(verb.table, verb.key, verb.rows)
      case 'upsertMany':
        return running.upsertMany(verb.table, verb.key, verb.rows, verb.add)
      case 'deleteIn':
        return running.deleteIn(verb.table, verb.column, verb.values)
    }
  }
}

/** One call of a verb. */
class Running {
  readonly #its: VerbsOptions
  readonly #tables: CheckedTables
  readonly #connection: Connection
  readonly #run: RunOptions

  constructor(its: VerbsOptions, tables: CheckedTables, connection: Connection, run: RunOptions) {
    this.#its = its
    this.#tables = tables
    this.#connection = connection
    this.#run = run
  }

  async sql({ parts, values }: SqlVerb): Promise<Row[]> {
    const statement = statementOf(parts, values, this.#its.name, this.#its.quote)
    if (statement.changes !== null) await this.#its.catalog.writable(statement.changes, [], this.#connection, this.#run)
    if (!statement.plainRead) this.#its.onWrite()
    const [result] = await this.#connection.run(statement.text, { ...this.#run, shape: statement.shape })
    return rowsOf(result)
  }

  selectIn(name: string, column: string, values: readonly SqlValue[], options: SelectOptions): Promise<Row[]> {
    const { catalog } = this.#its
    return this.#select(name, [column], options, (table) => this.#lists(catalog.columnOf(table, column), column, values))
  }

  selectKeys(name: string, keys: readonly Row[], options: SelectOptions): Promise<Row[]> {
    const columns = Object.keys(keys[0] ?? {})
    const { catalog } = this.#its
    return this.#select(name, columns, options, (table) =>
      listsOf(
        keys.map((key) => `(${columns.map((column) => catalog.literal(catalog.columnOf(table, column), key[column], column)).join(', ')})`),
      ),
    )
  }

  /** The rows in which the columns have what stands in one of the lists; each list is a statement. */
  async #select(
    name: string,
    by: readonly string[],
    { columns, lock }: SelectOptions,
    lists: (table: Table) => string[][],
  ): Promise<Row[]> {
    const { names, catalog } = this.#its
    const wanted = columns === undefined ? '*' : names.columns(columns)
    const head = `select ${wanted} from ${names.table(name)} where (${names.columns(by)}) in`
    const table = await catalog.get(name, by, this.#connection, this.#run)
    const rows: Row[] = []
    for (const list of lists(table)) {
      const result = await this.#send(table, `${head} (${list.join(', ')})${lock === true ? ' for update' : ''}`, head)
      for (const row of rowsOf(result)) rows.push(row)
    }
    return rows
  }

  async deleteIn(name: string, column: string, values: readonly SqlValue[]): Promise<number> {
    const head = `delete from ${this.#its.names.table(name)} where ${this.#its.names.column(column)} in`
    const table = await this.#its.catalog.writable(name, [column], this.#connection, this.#run)
    this.#its.onWrite()
    let changed = 0
    for (const list of this.#lists(this.#its.catalog.columnOf(table, column), column, values)) {
      const result = await this.#send(table, `${head} (${list.join(', ')})`, head)
      changed += changedBy(result)
    }
    return changed
  }

  async insertMany(name: string, rows: readonly Row[], options: InsertOptions): Promise<number> {
    const shaped = await this.#shape(name, rows)
    return options.onConflict === 'ignore' ? this.#insertNew(shaped, rows) : this.#insert(shaped, rows, '')
  }

  async upsertMany(name: string, key: readonly string[], rows: readonly Row[], add: readonly string[]): Promise<number> {
    const others = columnsBeside(key, Object.keys(rows[0] ?? {}), this.#its.name)
    const shaped = await this.#shape(name, rows)
    if (!shaped.table.uniqueKeys.includes(keyOf(key)) && shaped.table.engine !== null) {
      throw new HeadraceError(
        'sql-failed',
        `The columns ${key.join(', ')} are no unique key of the table '${name}' of MySQL '${this.#its.name}': an upsert under them would insert every row again.`,
      )
    }
    if (others.length === 0) return this.#insertNew(shaped, rows)
    const changes = others.map((each) => {
      const column = this.#its.names.column(each)
      return add.includes(each) ? `${column} = ${shaped.target}.${column} + values(${column})` : `${column} = values(${column})`
    })
    await this.#insert(shaped, rows, ` on duplicate key update ${changes.join(', ')}`)
    // The server counts 1 for an insert, and 2, 1 or 0 for an update: what is asked for is one for each row.
    return rows.length
  }

  async updateMany(name: string, key: readonly string[], rows: readonly Row[]): Promise<number> {
    const others = columnsBeside(key, Object.keys(rows[0] ?? {}), this.#its.name)
    const shaped = await this.#shape(name, rows)
    if (others.length === 0) return 0
    let changed = 0
    const folds = foldsKeys(this.#keyColumns(shaped, key), rows)
    for (const wave of folds ? wavesOf(rows, (row) => this.#keyText(shaped, key, row)) : [rows]) {
      const last = new Map<string, Row>()
      for (const row of wave) last.set(this.#keyText(shaped, key, row), row)
      const matched = await this.#change(shaped, key, [...last.values()], 'set', null)
      changed += last.size === wave.length ? matched : await this.#countFound(shaped, key, wave)
    }
    return changed
  }

  async addMany(name: string, key: readonly string[], rows: readonly Row[]): Promise<number> {
    const others = columnsBeside(key, Object.keys(rows[0] ?? {}), this.#its.name)
    const shaped = await this.#shape(name, rows)
    if (others.length === 0) return 0
    const once = new Set(rows.map((row) => this.#keyText(shaped, key, row))).size === rows.length
    // Texts that differ may be one key to the server (`a` and `A`), and it would add only one of them: it sums them itself.
    const sums = once && !foldsKeys(this.#keyColumns(shaped, key), rows) ? null : others
    let changed = 0
    for (const chunk of this.#chunks(shaped, rows)) changed += await this.#change(shaped, key, chunk, 'add', sums)
    return once ? changed : this.#countFound(shaped, key, rows)
  }

  /** Leaves rows whose key is there as they are; any other error is one. */
  async #insertNew(shaped: Shaped, rows: readonly Row[]): Promise<number> {
    const first = this.#its.names.column(shaped.names[0] as string)
    // Where the client counts rows that are found, an update to the same value counts like an insert: then it is counted by hand.
    if (!this.#connection.foundRows) return this.#insert(shaped, rows, ` on duplicate key update ${first} = ${shaped.target}.${first}`)
    const ask = async (text: string): Promise<Result | undefined> => (await this.#connection.run(text, { ...this.#run, shape: text }))[0]
    await ask('set @headrace_kept = 0')
    const same = `${shaped.target}.${first}`
    await this.#insert(shaped, rows, ` on duplicate key update ${first} = if((@headrace_kept := @headrace_kept + 1) > 0, ${same}, ${same})`)
    const [kept] = rowsOf(await ask('select @headrace_kept as kept'))
    return rows.length - Number(kept?.['kept'] ?? 0)
  }

  async #insert(shaped: Shaped, rows: readonly Row[], onConflict: string): Promise<number> {
    const head = `insert into ${shaped.target} (${this.#its.names.columns(shaped.names)}) values`
    this.#its.onWrite()
    let changed = 0
    for (const chunk of this.#chunks(shaped, rows)) {
      const result = await this.#send(
        shaped.table,
        `${head} ${chunk.map((row) => `(${this.#values(shaped, row).join(', ')})`).join(', ')}${onConflict}`,
        head,
      )
      changed += changedBy(result)
    }
    return changed
  }

  async #change(
    shaped: Shaped,
    key: readonly string[],
    rows: readonly Row[],
    how: 'set' | 'add',
    sums: readonly string[] | null,
  ): Promise<number> {
    this.#its.onWrite()
    const changes = (value: (name: string) => string): string =>
      shaped.names
        .flatMap((name) => {
          const column = `${shaped.target}.${this.#its.names.column(name)}`
          return key.includes(name) ? [] : [`${column} = ${how === 'add' ? `${column} + ` : ''}${value(name)}`]
        })
        .join(', ')
    let matched = 0
    for (const chunk of this.#chunks(shaped, rows)) {
      const alone = chunk.length === 1 && this.#comparesAsLiteral(shaped, key) ? chunk[0] : undefined
      let text: string
      if (alone === undefined) {
        const given = sums === null ? this.#given(shaped, chunk) : this.#summed(shaped, key, sums, chunk)
        const set = changes((name) => `given.${this.#its.names.column(name)}`)
        text = `update (${given}) as given straight_join ${shaped.target} on ${this.#joined(shaped, key, sums === null)} set ${set}`
      } else {
        const value = (name: string): string => this.#literal(shaped, alone, name)
        const where = key.map((name) => `${shaped.target}.${this.#its.names.column(name)} = ${value(name)}`)
        text = `update ${shaped.target} set ${changes(value)} where ${where.join(' and ')}`
      }
      const result = await this.#send(shaped.table, text, `update ${shaped.target} set ${changes(() => '?')}`)
      matched += matchedBy(result)
    }
    return matched
  }

  /** Whether a key that stands as a literal in the statement is compared as one that comes along in a row. */
  #comparesAsLiteral(shaped: Shaped, key: readonly string[]): boolean {
    return key.every((name) => {
      const { kind, charset } = this.#its.catalog.columnOf(shaped.table, name)
      return kind === 'number' || kind === 'bytes' || (kind === 'text' && charset === 'utf8mb4')
    })
  }

  /** For each row, how many rows of the table it finds, in all. */
  async #countFound(shaped: Shaped, key: readonly string[], rows: readonly Row[]): Promise<number> {
    let found = 0
    for (const chunk of this.#chunks(shaped, rows)) {
      const text = `select count(*) as found from (${this.#given(shaped, chunk)}) as given straight_join ${shaped.target} on ${this.#joined(shaped, key)}`
      const result = await this.#send(shaped.table, text, `select count(*) from ${shaped.target}`)
      found += Number(rowsOf(result)[0]?.['found'] ?? 0)
    }
    return found
  }

  /** Rows as a derived table. MySQL has no list of rows that both old and new versions take, so there it is a union. */
  #given(shaped: Shaped, rows: readonly Row[]): string {
    const [first, ...others] = rows.map((row) => this.#values(shaped, row)) as [string[], ...string[][]]
    const head = `select ${first.map((value, index) => `${value} as ${this.#its.names.column(shaped.names[index] as string)}`).join(', ')}`
    if (others.length === 0) return head
    if (!this.#its.mariadb) return [head, ...others.map((values) => `select ${values.join(', ')}`)].join(' union all ')
    return `${head} union all values ${others.map((values) => `(${values.join(', ')})`).join(', ')}`
  }

  #summed(shaped: Shaped, key: readonly string[], others: readonly string[], rows: readonly Row[]): string {
    const keys = key.map((name) => `${this.#inCollation(shaped, name, 'each_row')} as ${this.#its.names.column(name)}`)
    const sums = others.map((name) => `sum(each_row.${this.#its.names.column(name)}) as ${this.#its.names.column(name)}`)
    const held = key.map((name) => this.#held(shaped, name, 'each_row')).join(' and ')
    return `select ${[...keys, ...sums].join(', ')} from (${this.#given(shaped, rows)}) as each_row where ${held} group by ${key.map((_, index) => index + 1).join(', ')}`
  }

  #joined(shaped: Shaped, key: readonly string[], keysAsGiven = true): string {
    return key
      .map((name) => {
        const held = keysAsGiven ? ` and ${this.#held(shaped, name, 'given')}` : ''
        return `${shaped.target}.${this.#its.names.column(name)} = ${this.#inCollation(shaped, name, 'given')}${held}`
      })
      .join(' and ')
  }

  /** What the character set of a column cannot hold becomes a question mark there, which may be somebody's key. */
  #held(shaped: Shaped, name: string, from: string): string {
    const { kind, charset } = this.#its.catalog.columnOf(shaped.table, name)
    if (kind !== 'text' || charset === null || charset === 'utf8mb4') return 'true'
    return `convert(${this.#inCollation(shaped, name, from)} using utf8mb4) collate utf8mb4_bin = ${from}.${this.#its.names.column(name)}`
  }

  #inCollation(shaped: Shaped, name: string, from: string): string {
    const { kind, charset, collation } = this.#its.catalog.columnOf(shaped.table, name)
    const column = `${from}.${this.#its.names.column(name)}`
    if (kind === 'moment') return `cast(${column} as datetime(6))`
    return kind === 'text' && charset !== null && collation !== null ? `convert(${column} using ${charset}) collate ${collation}` : column
  }

  #keyColumns(shaped: Shaped, key: readonly string[]): KeyColumn[] {
    return key.map((name) => ({ name, column: this.#its.catalog.columnOf(shaped.table, name) }))
  }

  #keyText(shaped: Shaped, key: readonly string[], row: Row): string {
    return key.map((name) => this.#literal(shaped, row, name)).join(', ')
  }

  #literal(shaped: Shaped, row: Row, name: string): string {
    return this.#its.catalog.literal(this.#its.catalog.columnOf(shaped.table, name), row[name], name)
  }

  #values(shaped: Shaped, row: Row): string[] {
    return shaped.names.map((name, index) => this.#its.catalog.literal(shaped.columns[index] as Column, row[name], name))
  }

  /** The table and the columns of the rows, which all have the same. */
  async #shape(name: string, rows: readonly Row[]): Promise<Shaped> {
    const target = this.#its.names.table(name)
    const names = columnsOf(rows, name, this.#its.name)
    for (const each of names) this.#its.names.column(each)
    const table = await this.#its.catalog.writable(name, names, this.#connection, this.#run)
    return { table, target, names, columns: names.map((each) => this.#its.catalog.columnOf(table, each)) }
  }

  #chunks(shaped: Shaped, rows: readonly Row[]): Row[][] {
    const charactersMax = Math.min(statementCharactersMax, Math.floor((this.#its.packetBytesMax - headBytesMax) / 3))
    const chunks: Row[][] = []
    let chunk: Row[] = []
    let characters = 0
    for (const row of rows) {
      const length = this.#values(shaped, row).reduce((sum, value) => sum + value.length + 2, 4)
      if (chunk.length > 0 && (chunk.length >= rowsPerStatementMax || characters + length > charactersMax)) {
        chunks.push(chunk)
        chunk = []
        characters = 0
      }
      chunk.push(row)
      characters += length
    }
    if (chunk.length > 0) chunks.push(chunk)
    return chunks
  }

  /** Each value once, but null, which is equal to nothing. */
  #lists(column: Column, name: string, values: readonly SqlValue[]): string[][] {
    const texts = new Set<string>()
    for (const value of values) {
      const text = this.#its.catalog.literal(column, value, name)
      if (value !== null) texts.add(text)
    }
    return listsOf([...texts])
  }

  #send(table: Table, text: string, shape: string): Promise<Result | undefined> {
    return this.#tables.send(table, text, this.#connection, { ...this.#run, shape })
  }
}

/** In pieces of which each fits into a statement. */
function listsOf(texts: readonly string[]): string[][] {
  const lists: string[][] = []
  for (let at = 0; at < texts.length; at += rowsPerStatementMax) lists.push(texts.slice(at, at + rowsPerStatementMax))
  return lists
}
