/**
 * `returning` on servers that may lack RETURNING. Only MariaDB has it, and that does
 * not tell which rows were ignored. So rows are written, and then read by a key:
 *
 * - a unique key that the rows give;
 * - else the AUTO_INCREMENT column. The ids of one statement need not be consecutive,
 *   so each row is a statement of its own, whose id the server tells;
 * - else the primary key, whose defaults are asked for first and then given.
 *
 * The statements of single rows go in one round trip, where the pool allows that.
 */
import type { ResultSetHeader } from 'mysql2/promise'
import { type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row, SqlValue } from '../../contract.ts'
import { mustAnswerAll, notReturned, placesColumn } from '../../sql/returning.ts'
import { quoted, type Table } from '../catalog/table-metadata.ts'
import { type Literals, lookUp } from './updates.ts'
import { asStored, type Column, isPrintedShort, valueFor } from './columns.ts'
import { shortestFloat } from './floats.ts'
import { evaluating, insert, insertHead, type Sender, type Shaped, valuesOf } from './inserts.ts'
import type { Quote } from './values.ts'

export interface ReturningContext {
  readonly name: string
  readonly mariadb: boolean
  readonly quote: Quote
  readonly sender: Sender
  /** The columns to return, by the names that the caller has headrace_given them. */
  readonly wanted: ReadonlyMap<string, Column>
}

/** `places`: of each row among those that the verb was given. */
export async function insertReturning(its: ReturningContext, given: Shaped, places: readonly number[], ignores: boolean): Promise<Row[]> {
  if (its.mariadb && !ignores) return insertOnMariadb(its, given, places)
  const { table } = given
  // Rows that may be ignored go one by one anyway, and their ids hold whatever a trigger does to their keys.
  const known = ignores && table.counter !== null ? null : givenKey(given)
  const counter = known === null ? table.counter : null
  const shaped = known === null && counter === null ? await withDefaultKey(its, given) : given
  const key = known ?? (counter === null ? table.primary : [counter])
  if (counter === null && !ignores) {
    await insert(its.sender, shaped)
    return readByKey(its, shaped, key, places)
  }
  const ids = await insertEach(its.sender, shaped, ignores)
  const isNew = (_: unknown, at: number): boolean => ids[at] !== null
  const keyed =
    counter === null ? shaped : { ...shaped, names: [quoted(counter)], rows: ids.map((id) => [literalOfId(table, counter, id)]) }
  return readByKey(its, { ...keyed, rows: keyed.rows.filter(isNew) }, key, places.filter(isNew))
}

/** The rows that the columns `key` of these rows find. Throws 'sql-failed' when one finds none. */
export async function readByKey(its: ReturningContext, shaped: Shaped, key: readonly string[], places: readonly number[]): Promise<Row[]> {
  const { table, target } = shaped
  const at = key.map((name) => placeOf(shaped, name))
  const columns = key.map((name) => table.columns.get(name.toLowerCase()) as Column)
  const by = { target, key: columns, names: [...key.map(quoted), placesColumn], mariadb: its.mariadb }
  const keys = shaped.rows.map((row, index) => [
    ...at.map((place, nth) => asStored(columns[nth] as Column, row[place] as string)),
    String(places[index]),
  ])
  const wanted = [...selected(its, `${target}.`), `headrace_given.${placesColumn}`].join(', ')
  const found: Row[] = []
  for (const chunk of its.sender.chunks(keys))
    found.push(...readRows(its, await its.sender.send(table, [lookUp(by, chunk, wanted)], `select ${wanted} from ${target}`)))
  mustAnswerAll(found, places, table.name)
  return found
}

/** It returns each row as it writes it, in the order of VALUES. */
async function insertOnMariadb(its: ReturningContext, shaped: Shaped, places: readonly number[]): Promise<Row[]> {
  const head = insertHead(shaped)
  const wanted = [...selected(its, ''), `0 as ${placesColumn}`].join(', ')
  const rows: Row[] = []
  for (const chunk of its.sender.chunks(shaped.rows))
    rows.push(...readRows(its, await its.sender.send(shaped.table, [`${head} ${valuesOf(chunk)} returning ${wanted}`], head)))
  if (rows.length !== places.length) throw notReturned(places[rows.length] ?? 0, shaped.table.name)
  return rows.map((row, at) => ({ ...row, [placesColumn]: places[at] as number }))
}

/** The AUTO_INCREMENT value of each row; null for one that was ignored. */
async function insertEach(sender: Sender, shaped: Shaped, ignores: boolean): Promise<(bigint | null)[]> {
  const { table, target, names } = shaped
  const head = insertHead(shaped)
  const ids: (bigint | null)[] = []
  for (const chunk of sender.chunks(shaped.rows)) {
    const noting = (at: number): string => evaluating(`(@headrace_kept := concat(@headrace_kept, ' ${at}')) is null`, target, names[0])
    const inserts = chunk.map((row, at) => `${head} ${valuesOf([row])}${ignores ? ` on duplicate key update ${noting(at)}` : ''}`)
    const results = await sender.send(table, ["set @headrace_kept = 'kept'", ...inserts, 'select concat(@headrace_kept) as kept'], head)
    const kept = new Set(String(rowsOf(results.at(-1))[0]?.['kept']).split(' '))
    for (const at of chunk.keys()) ids.push(kept.has(String(at)) ? null : BigInt((results[at + 1] as ResultSetHeader).insertId))
  }
  return ids
}

/** The protocol has 64 bits for it, and does not say whether the first is a sign. */
function literalOfId({ columns }: Table, counter: string, id: bigint | null): string {
  return String(columns.get(counter)?.isUnsigned ? BigInt.asUintN(64, id ?? 0n) : BigInt.asIntN(64, id ?? 0n))
}

/** A unique key that all rows give. One that its column may round only where there is no AUTO_INCREMENT. */
function givenKey(shaped: Shaped): readonly string[] | null {
  const { table, rows } = shaped
  const isGiven = (name: string): boolean => {
    const place = placeOf(shaped, name)
    return place >= 0 && rows.every((row) => row[place] !== 'null' && (name !== table.counter || row[place] !== '0'))
  }
  const isKept = (name: string): boolean => {
    const { kind, places } = table.columns.get(name) as Column
    return kind === 'text' || kind === 'uuid' || kind === 'bytes' || (kind === 'exact' && places === 0)
  }
  const keys = table.uniqueKeys.map((key) => key.split(',')).filter((key) => key.every(isGiven))
  return keys.find((key) => key.every(isKept)) ?? (table.counter === null ? keys[0] : null) ?? null
}

async function withDefaultKey({ name, sender, quote }: ReturningContext, shaped: Shaped): Promise<Shaped> {
  const { table } = shaped
  const lacking = table.primary.filter((each) => placeOf(shaped, each) < 0)
  const defaults = lacking.map((each) => table.defaults.get(each))
  if (lacking.length === 0 || defaults.includes(undefined))
    throw new HeadraceError(
      'sql-failed',
      `MySQL '${name}' cannot find the new rows of '${table.name}' for 'returning': give a unique key in the rows, or let the primary key be AUTO_INCREMENT or have a default such as (uuid()).`,
    )
  const select = `select ${defaults.map((expression, at) => `${expression} as d${at}`).join(', ')}`
  const rows: Literals[] = []
  for (const chunk of sender.chunks(shaped.rows)) {
    const made = rowsOf((await sender.send(table, [chunk.map(() => select).join(' union all ')], select))[0])
    for (const [index, row] of chunk.entries())
      rows.push([...row, ...lacking.map((each, at) => valueFor(table.columns.get(each) as Column, made[index]?.[`d${at}`], quote))])
  }
  return { ...shaped, names: [...shaped.names, ...lacking.map(quoted)], rows }
}

const placeOf = ({ names }: Shaped, name: string): number => names.findIndex((each) => each.toLowerCase() === quoted(name.toLowerCase()))

const selected = ({ wanted }: ReturningContext, from: string): string[] =>
  [...wanted].map(([name, column]) => `${from}${quoted(name)}${isPrintedShort(column) ? ' + 0e0' : ''} as ${quoted(name)}`)

function readRows({ wanted }: ReturningContext, [result]: readonly Result[]): Row[] {
  const rows = rowsOf(result) as Record<string, SqlValue>[]
  for (const [name, column] of wanted) {
    if (isPrintedShort(column)) for (const row of rows) if (typeof row[name] === 'number') row[name] = shortestFloat(row[name])
  }
  return rows
}
