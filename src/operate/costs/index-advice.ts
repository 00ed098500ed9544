/**
 * Finds the reads that lack an index, for `headrace doctor`. The indexes are looked up only when the doctor runs. An index
 * that may serve a read, such as a partial one, counts as serving it.
 */
import type { DatabaseHandle } from '../../databases/contract.ts'
import type { Operator, OrderColumn, Selection } from '../../databases/selection-contract.ts'
import { columnsIn } from '../../databases/sql/selection-clauses.ts'
import { selectEach } from '../../databases/sql/selections.ts'
import type { CatalogHandle, TableIndexes } from '../../databases/table-contract.ts'
import type { Readers } from '../../home/contract.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import { singleFlight } from '../../std/async/single-flight.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { findRowsMax } from '../../owner/tables/read-arguments.ts'
import { type ReadShape, readShapesOf } from '../../owner/tables/read-shapes.ts'
import type { Definition } from '../../app/definition.ts'
import type { QueryLoader } from '../../link/contract.ts'

/** Scanning or sorting this many rows is worth a warning. */
const manyRows = 1_000
/** After this time, the doctor gets the findings of the previous check, and the current check goes on. */
const waitMsMax = 1_500

interface Source {
  readonly kind: 'Command' | 'Query'
  readonly handlers: ReadonlyMap<string, object>
  readonly databases: readonly DatabaseHandle[]
  /** Called for each check that has reads to look at. */
  open(): Promise<Pick<Readers, 'database' | 'close'>>
}

/** Creates a function that returns one finding for each missing index, and never rejects. */
export function createIndexAdvisor(source: Source): () => Promise<Finding[]> {
  let latest: Finding[] = []
  const refresh = singleFlight(async () => {
    latest = await findingsOf(source).catch(() => latest)
    return latest
  })
  return () => withTimeout(refresh(), waitMsMax, () => latest)
}

/** Adds the advice for the app's queries to the loader that runs them on these readers. */
export function withIndexAdvice(loader: QueryLoader, { queries, databases }: Definition, readers: Readers): QueryLoader {
  const open = async () => ({ database: (name: string) => readers.database(name), close: async () => {} })
  return { ...loader, indexFindings: createIndexAdvisor({ kind: 'Query', handlers: queries, databases, open }) }
}

async function findingsOf({ kind, handlers, databases, open }: Source): Promise<Finding[]> {
  const reads = [...handlers].flatMap(([name, handler]) => readShapesOf(handler).map((shape) => ({ name, shape })))
  if (reads.length === 0) return []
  const readers = await open()
  const lookups = new Map<ReadShape['table'], Promise<TableIndexes | null> | undefined>()

  async function check(name: string, { table, latest }: ReadShape): Promise<Finding | null> {
    const handle: CatalogHandle | undefined = databases.find((each) => each.name === table.database.name)
    const database = readers.database(table.database.name)
    if (!lookups.has(table)) lookups.set(table, handle?.tableCatalog?.indexesOf?.(database, table.name))
    const existing = (await lookups.get(table)) ?? null
    const missing = existing === null ? null : missingIndex(latest, table.keyColumns, existing.indexes)
    if (existing === null || missing === null) return null
    const { sorts, parts } = missing
    // The probe reads the rows that must be sorted, or else any rows. It also fails for a misspelled column.
    const conditions = sorts ? latest.conditions.filter(({ operator }) => equalities.includes(operator)) : []
    const probe = { conditions, order: [], after: null, limit: manyRows }
    const [rows = []] = await selectEach(database, table.name, [probe], {
      lock: false,
      rowKey: table.keyColumns,
      columns: columnsIn(latest),
    })
    if (sorts && rows.length < manyRows) return null
    const columns = parts.map(({ column }) => column)
    const indexName = `${table.name.replace(/.*\./, '')}_${columns.join('_')}`.replace(/\W/g, '_').replace(/^\d/, '_').slice(0, 59)
    const list = parts.map(({ column, isDescending }) => existing.sqlOf(column) + (isDescending ? ' desc' : ''))
    const statement = `create index ${indexName}_idx on ${existing.table} (${list.join(', ')})`
    const problem = sorts
      ? `No index has that order, so each read sorts at least ${manyRows} rows.`
      : 'No index serves that read, so it scans the table.'
    return finding(
      'missing-index',
      rows.length < manyRows ? 'info' : 'warn',
      `${kind} '${name}' reads '${table.name}' by ${columns.join(', ')}. ${problem}`,
      `Add an index to '${table.database.name}': ${statement}`,
      { [kind.toLowerCase()]: name, database: table.database.name, table: table.name, columns, statement },
    )
  }

  const findings = new Map<string, Finding>()
  // One read at a time needs only one connection.
  for (const { name, shape } of reads) {
    const found = await check(name, shape).catch(() => null)
    if (found !== null) findings.set(`${found.found} ${found.remedy}`, found)
  }
  await readers.close()
  return [...findings.values()]
}

const equalities: readonly Operator[] = ['=', 'is null']

/** Returns the index that a read needs, or null if it has one. `sorts` is true if an index finds the rows, but not in their order. */
function missingIndex(
  { conditions, order, limit }: Selection,
  key: readonly string[],
  indexes: TableIndexes['indexes'],
): { readonly sorts: boolean; readonly parts: readonly OrderColumn[] } | null {
  const columnsWith = (operators: readonly Operator[]): string[] =>
    conditions.filter(({ operator }) => operators.includes(operator)).map(({ column }) => column)
  const [fixed, listed, ranged] = [columnsWith(equalities), columnsWith(['in']), columnsWith(['<', '<=', '>', '>='])]
  const narrowing = [...fixed, ...listed, ...ranged]
  const sorted = limit > findRowsMax || listed.length > 0 ? [] : order.filter(({ column }) => !fixed.includes(column))
  const first = sorted[0]?.column
  const usesOrder = first !== undefined && (ranged.length === 0 || ranged.includes(first))
  const leading = [...new Set([...fixed, ...listed, ...(usesOrder ? [] : ranged.slice(0, 1))])]
  const parts = [...leading.map((column) => ({ column, isDescending: false })), ...(usesOrder ? sorted : [])]
  if (parts.length === 0) return null
  const isFound = indexes.some(({ columns: [column = ''] }) => narrowing.includes(column) || (fixed.length === 0 && column === first))
  if (!isFound) return { sorts: false, parts }
  // Some engines end every index with the key, so an order by the key is left alone.
  if (!usesOrder || key.includes(first)) return null
  const isSorted = indexes.some(({ columns, isUnique, descending }) => {
    const rest = columns.filter((column) => !fixed.includes(column))
    if (rest[0] !== first) return rest[0] === undefined ? isUnique : ranged.includes(rest[0])
    if (descending === undefined) return true
    const needed = isUnique ? sorted.slice(0, rest.length) : sorted
    const directions = new Set(needed.map(({ column, isDescending }) => isDescending === descending.includes(column)))
    return directions.size === 1 && needed.every(({ column }, at) => column === rest[at])
  })
  return isSorted ? null : { sorts: true, parts }
}
