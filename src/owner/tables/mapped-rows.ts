/**
 * Converts the rows of a table with a `ColumnMapping` for a handler. Each read gets new rows and converts their values
 * again, so a handler that changes a JSON value affects no other read.
 */
import type { ColumnMapping, MappedColumn } from '../../app/column-mapping.ts'
import type { Row } from '../../databases/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'

/**
 * Returns a frozen row. If a conversion throws, reading its property throws 'table-misused'. The row itself must not fail,
 * because a value that only the database knows is not converted unless the handler reads it.
 */
export function mapRow(table: string, mapping: ColumnMapping, row: Row): object {
  const mapped: Record<string, unknown> = {}
  for (const name in row) {
    const column = mapping.ofColumn(name)
    if (column === undefined) continue
    // Reading a getter causes a fallback, so only the handler may read it. See `stand-ins.ts`.
    const { get, value } = Object.getOwnPropertyDescriptor(row, name) as PropertyDescriptor
    try {
      if (get === undefined) mapped[column.property] = mapValue(table, column, value)
      else Object.defineProperty(mapped, column.property, { enumerable: true, get: () => mapStandIn(table, column, row[name]) })
    } catch {
      Object.defineProperty(mapped, column.property, { enumerable: true, get: () => mapValue(table, column, value) })
    }
  }
  return Object.freeze(mapped)
}

export function mapValue(table: string, { property, fromDatabase }: MappedColumn, stored: unknown): unknown {
  if (fromDatabase === undefined || stored === null || stored === undefined) return stored
  try {
    return fromDatabase(stored as never)
  } catch (cause) {
    const message = `The stored value of '${property}' in the table '${table}' cannot be converted: ${errorMessage(cause)}`
    throw new HeadraceError('table-misused', message, { cause })
  }
}

/** A stand-in is made up, so a conversion may refuse it. The run is discarded anyway. */
function mapStandIn(table: string, column: MappedColumn, standIn: unknown): unknown {
  try {
    return mapValue(table, column, standIn)
  } catch {
    return standIn
  }
}
