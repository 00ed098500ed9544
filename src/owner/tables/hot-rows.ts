/** Remembers the *hot* rows of a segment, which it wrote more than once, as guesses for the next segment that uses their table. */
import type { TableSchema } from '../../databases/table-contract.ts'
import { entryOf } from '../../std/collections/entry-of.ts'
import type { BoundTable } from './bound-table.ts'
import type { PredictedRow } from './declared-table-registry.ts'

const latest = new WeakMap<TableSchema, ReadonlyMap<string, PredictedRow>>()

interface TableRows {
  readonly guesses: ReadonlyMap<string, PredictedRow> | undefined
  readonly hot: Map<string, PredictedRow>
  readonly written: Set<string>
}

export class HotRows {
  readonly #tables = new Map<BoundTable, TableRows>()

  /** Returns the row as the previous segment left it. Other programs may have changed it since. */
  guess(table: BoundTable, id: string): PredictedRow | undefined {
    return this.#rowsOf(table).guesses?.get(id)
  }

  recordWrite(table: BoundTable, id: string, after: PredictedRow | null): void {
    const { hot, written } = this.#rowsOf(table)
    if (after === null) hot.delete(id)
    else if (written.has(id)) hot.set(id, after)
    written.add(id)
  }

  #rowsOf(table: BoundTable): TableRows {
    return entryOf(this.#tables, table, () => {
      const rows: TableRows = { guesses: latest.get(table.schema), hot: new Map(), written: new Set() }
      latest.set(table.schema, rows.hot)
      return rows
    })
  }
}
