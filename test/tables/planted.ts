/**
 * The deliberate bugs that the differential test must detect. That test runs the source code in the test's process, so
 * each bug is planted by replacing a method.
 */
import { type MockInstance, vi } from 'vitest'
import { tableCatalog } from '../../src/databases/sqlite/catalog/declared-tables.ts'
import { SpeculativeRun } from '../../src/owner/tables/speculative-handler-run.ts'
import { WriteLog } from '../../src/owner/tables/write-buffer.ts'
import type { Write } from '../../src/owner/tables/row-writes.ts'
import type { SchemaName } from './schemas.ts'

/** Like `Object.assign`, but type-checked, so that the compiler reports a field that has been renamed. */
function overwrite<T extends object>(target: T, fields: NoInfer<Partial<T>>): void {
  Object.assign(target, fields)
}

/** Calls `change` on each write before the write is added to the write log. */
function beforePush(change: (write: Write) => unknown) {
  const { push } = WriteLog.prototype
  return vi.spyOn(WriteLog.prototype, 'push').mockImplementation(function (this: WriteLog, write) {
    change(write)
    push.call(this, write)
  })
}

function giveEachWriteItsOwnRow() {
  let count = 0
  return beforePush((write) => overwrite(write, { id: String(count++) }))
}

function compareKeysExactly() {
  const { describe } = tableCatalog
  return vi.spyOn(tableCatalog, 'describe').mockImplementation(async (database, name) => {
    const schema = await describe(database, name)
    for (const column of schema?.columns.values() ?? []) overwrite(column, { type: { ...column.type, fold: String } })
    return schema
  })
}

/** The name of each fault, the schema and the pinned seed that reveal the fault, and the function that plants it. */
export const tableFaults: readonly (readonly [name: string, schema: SchemaName, seed: number, plant: () => MockInstance])[] = [
  [
    'validation that accepts outdated reads',
    'checks and ranges',
    1,
    () => vi.spyOn(SpeculativeRun.prototype, 'isCurrent', 'get').mockReturnValue(true),
  ],
  ['a write order that ignores foreign keys', 'foreign keys', 25, () => beforePush(({ shape }) => shape.table.links.splice(0))],
  ['a write order that ignores earlier writes to the row', 'checks and ranges', 2, giveEachWriteItsOwnRow],
  [
    'merging that hides a value from a check',
    'checks and ranges',
    35,
    () => beforePush(({ shape }) => overwrite(shape, { isMergeable: shape.method !== 'insert' && !shape.isRelated })),
  ],
  ['key matching that ignores the collation', 'case-insensitive keys', 1, compareKeysExactly],
]
