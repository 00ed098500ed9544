/**
 * Finds the tables that take numbers from the same sequence, so that a batch uses the sequence in the order of its
 * commands. Of the tables whose id columns share a sequence, the first is the *source*, and reserves the ids for all of them.
 */
import type { Row } from '../../databases/contract.ts'
import { anySequence } from '../../databases/table-contract.ts'
import type { BoundTable } from './bound-table.ts'

export const idSourceOf = (table: BoundTable): BoundTable => table.idSource ?? table

/** Returns the sources whose sequence a default of the new row may advance. */
export const idSourcesAdvancedBy = ({ idDefaults }: BoundTable, row: Row): readonly BoundTable[] =>
  idDefaults.filter(({ column }) => row[column] === undefined).map(({ source }) => source)

const mayBeSame = (a: readonly string[], b: readonly string[]): boolean =>
  a.some((first) => b.some((second) => first === second || first === anySequence || second === anySequence))

/** The tables must be in the same database. */
export function linkSequences(tables: readonly BoundTable[]): void {
  const sources = new Map<string, BoundTable>()
  const uses: { table: BoundTable; column: string; sequences: readonly string[]; isIdOfSource: boolean }[] = []
  for (const table of tables) {
    const sequence = table.isWritable ? table.schema.sequences?.get(table.idColumn) : undefined
    table.idSource = sources.get(sequence ?? '') ?? null
    const isSource = sequence !== undefined && table.idSource === null
    if (isSource) sources.set(sequence, table)
    for (const { name, sequences } of table.schema.columns.values())
      if (sequences.length > 0) uses.push({ table, column: name, sequences, isIdOfSource: isSource && name === table.idColumn })
  }
  for (const { table, column, sequences } of uses) {
    const shared = uses.filter((other) => mayBeSame(sequences, other.sequences))
    if (shared.some((other) => other.table !== table)) table.sharedSequenceColumns.push(column)
    for (const other of shared) if (other.isIdOfSource) table.idDefaults.push({ column, source: other.table })
  }
}
