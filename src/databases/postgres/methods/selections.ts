/**
 * Translates selections of one shape into one statement. Each value is sent as an array with one element per selection,
 * and a lateral join runs the query for each element. A single selection is sent as plain values.
 */
import type { Selection } from '../../selection-contract.ts'
import type { SelectionsCall } from '../../sql/method-call.ts'
import { positionsColumn } from '../../sql/returning.ts'
import { columnsIn, conditionOf, orderClauseOf, type SelectionDialect, type ValuesIn } from '../../sql/selection-clauses.ts'
import type { IdentifierQuoter } from '../../sql/validate-sql-input.ts'
import type { TableMetadata } from '../catalog/table-metadata-cache.ts'
import { unchangedRowCheck } from './concurrent-rows.ts'
import { collateClause } from './duplicate-keys.ts'
import { comparedMoneyAsText } from './money.ts'
import { readRows, type Statement } from './statement.ts'
import { hasMicroseconds, isCoarseTimestamp, type StatementParts } from './statement-parts.ts'
import { arrayOf, asText } from './values.ts'

/** The types that hold more bounds than the column's own type, and that its index can still compare. */
const boundTypes: Readonly<Record<string, string>> = { smallint: 'bigint', integer: 'bigint', date: 'timestamp' }
const limitMax = 4 ** 20

export function selectionsStatement(
  call: SelectionsCall,
  metadata: TableMetadata,
  names: IdentifierQuoter,
  parts: StatementParts,
): Statement {
  const { table, selections, options } = call
  const { types } = metadata
  const [shape] = selections
  const typeOf = (column: string) => parts.columnType(types, table, column)
  const values: (string | null)[] = []
  const arrays: string[] = []
  let needsChecksum = false

  function parameter(type: string, viaText: boolean, textOf: (selection: Selection) => string | null): string {
    if (selections.length === 1) return `$${values.push(textOf(shape))}::${type}`
    // The subquery hides the array's length. A high estimate would make the server plan every call again, and compile it.
    arrays.push(`(select $${values.push(arrayOf(selections.map(textOf), table))}::${viaText ? 'text' : type}[])`)
    return `s.c${values.length}${viaText ? `::${type}` : ''}`
  }

  function operand(column: string, valuesIn: ValuesIn, kind: 'bound' | 'key' | 'list'): string {
    const columnType = typeOf(column)
    const { type, viaText } = columnType
    const keepsMicroseconds = kind === 'bound' || columnType.keepsMicroseconds
    const textOf = (selection: Selection): string | null => {
      const given = valuesIn(selection).map((value) => comparedMoneyAsText(metadata, column, value))
      needsChecksum ||= !keepsMicroseconds && isCoarseTimestamp(columnType) && given.some(hasMicroseconds)
      return kind === 'list' ? arrayOf(given, column, keepsMicroseconds) : asText(given[0], column, keepsMicroseconds)
    }
    const collate = collateClause(columnType)
    if (kind !== 'list') return parameter((kind === 'bound' && boundTypes[type]) || type, viaText, textOf) + collate
    const list = parameter(`${viaText ? 'text' : type}[]`, true, textOf)
    return viaText ? `in (select unnest(${list})::${type}${collate})` : `= any(${list}${collate})`
  }

  const dialect: SelectionDialect = {
    sortsNullsLast: true,
    comparesRows: true,
    column: (column) => `t.${names.column(column)}`,
    isNullable(column) {
      // The checksum does not cover a domain's NOT NULL.
      const isNullable = !typeOf(column).isNotNull || typeOf(column).domainModifier !== null
      needsChecksum ||= !isNullable
      return isNullable
    },
    bound: (column, valuesIn) => operand(column, valuesIn, 'bound'),
    key: (column, valuesIn) => operand(column, valuesIn, 'key'),
    oneOf: (column, valuesIn) => operand(column, valuesIn, 'list'),
  }

  const used = columnsIn(shape)
  const guard = parts.typeGuard(types, table, used.length > 0 ? used : [[...types.keys()][0] ?? '*'])
  const source = `from ${names.table(table)} as t${guard}and ${conditionOf(shape, dialect)}`
  const limit = parameter('bigint', false, (selection) => String(Math.min(selection.limit, limitMax)))

  function rowsQuery(): string {
    const { lock, rowKey, columns } = options
    const listOf = (row: string): string => columns?.map((column) => `${row}.${names.column(column)}`).join(', ') ?? `${row}.*`
    // The planner takes a limit that is no constant for a tenth of the rows, and may then prefer sorting to an index. The
    // constant is rounded up, so that few texts exist.
    const highest = selections.reduce((max, each) => Math.max(max, each.limit), 1)
    const rest = `${source}${orderClauseOf(shape, dialect)} limit ${Math.min(4 ** Math.ceil(Math.log2(highest) / 2), limitMax)}`
    if (lock !== true) return `select * from (select ${listOf('t')} ${rest}) as found limit ${limit}`
    const key = rowKey?.map((column) => ({ name: names.column(column), isNullable: !typeOf(column).isNotNull }))
    const check = key === undefined ? '' : `, ${unchangedRowCheck(names.table(table), key)}`
    return `select ${listOf('(headrace_row)')} from (select coalesce(t.*) as headrace_row${check} ${rest} for no key update) as found limit ${limit}`
  }

  // A count uses its limit too, because the server refuses a parameter that is not in the text.
  const query = options.isCount === true ? `select count(*) as n ${source} and ${limit} is not null` : rowsQuery()
  const inputs = `unnest(${arrays.join(', ')}) with ordinality as s (${arrays.map((_, index) => `c${index + 1}`).join(', ')}, nth)`
  const text = selections.length === 1 ? query : `select r.*, s.nth as ${positionsColumn} from ${inputs}, lateral (${query}) as r`
  return { text, values, needsChecksum, rows: true, read: readRows }
}
