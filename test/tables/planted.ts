/**
 * The deliberate bugs that the differential test must detect. That test runs the source code in the test's process, so
 * each bug is planted by replacing a method.
 */
import { expect, it, type MockInstance, vi } from 'vitest'
import type { ValueType } from '../../src/databases/table-contract.ts'
import { tableCatalog } from '../../src/databases/sqlite/catalog/declared-tables.ts'
import { CachedSelections } from '../../src/owner/tables/cached-selections.ts'
import * as results from '../../src/owner/tables/selection-results.ts'
import { ReadHandle } from '../../src/owner/tables/read-handle.ts'
import { SpeculativeRun } from '../../src/owner/tables/speculative-run.ts'
import { WriteBuffer } from '../../src/owner/tables/write-buffer.ts'
import type { Write } from '../../src/owner/tables/row-writes.ts'
import { afterTest } from '../support/apps.ts'
import { type SchemaName, startDifferential } from './differential.ts'

/** Like `Object.assign`, but type-checked, so that the compiler reports a field that has been renamed. */
function overwrite<T extends object>(target: T, fields: NoInfer<Partial<T>>): void {
  Object.assign(target, fields)
}

/** Calls `change` on each write before the write is added to the write buffer. */
function beforePush(change: (write: Write) => unknown) {
  const { push } = WriteBuffer.prototype
  return vi.spyOn(WriteBuffer.prototype, 'push').mockImplementation(function (this: WriteBuffer, write) {
    change(write)
    push.call(this, write)
  })
}

function giveEachWriteItsOwnRow() {
  let count = 0
  return beforePush((write) => overwrite(write, { id: String(count++) }))
}

function changeTypes(change: (type: ValueType) => Partial<ValueType>) {
  const { describe } = tableCatalog
  return vi.spyOn(tableCatalog, 'describe').mockImplementation(async (database, name) => {
    const schema = await describe(database, name)
    for (const column of schema?.columns.values() ?? []) overwrite(column, { type: { ...column.type, ...change(column.type) } })
    return schema
  })
}

function ignoreUnreadRows({ prototype }: { prototype: Pick<results.RowCount, 'apply'> }) {
  const { apply } = prototype
  return vi.spyOn(prototype, 'apply').mockImplementation(function (this: unknown, change, wasCounted) {
    return change.isBlind || apply.call(this, change, wasCounted)
  })
}

function answerWithFewerRows() {
  const { answer } = results.RowList.prototype
  return vi.spyOn(results.RowList.prototype, 'answer').mockImplementation(function (this: results.RowList, limit, tests) {
    return answer.call(this, limit, tests) ?? answer.call(this, (limit ?? this.filter.selection.limit) - 1, tests)
  })
}

function coverEveryRead() {
  const { store } = CachedSelections.prototype
  return vi.spyOn(CachedSelections.prototype, 'store').mockImplementation(function (this: CachedSelections, read, ...rest) {
    if (read.aheadOf !== null) for (const test of read.filter.tests) overwrite(test, { covers: () => true })
    store.call(this, read, ...rest)
  })
}

/** Only plain SQL can reveal this fault. */
function excludeLowerBounds() {
  const { find } = ReadHandle.prototype
  return vi.spyOn(ReadHandle.prototype, 'find').mockImplementation(function (this: ReadHandle<unknown>, where, ...rest) {
    const changed = Object.entries(where as Record<string, { gte?: unknown } | null>).map(([column, value]) => [
      column,
      value?.gte === undefined ? value : { gt: value.gte },
    ])
    return find.call(this, Object.fromEntries(changed), ...rest)
  })
}

/** The name of a fault, the schema and the pinned seed that reveal the fault, and the function that plants it. */
type Fault = readonly [name: string, schema: SchemaName, seed: number, plant: () => MockInstance]

export const tableFaults: readonly Fault[] = [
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
  ['key matching that ignores the collation', 'case-insensitive keys', 1, () => changeTypes(() => ({ fold: String }))],
]

export const listFaults: readonly Fault[] = [
  ['a list that ignores writes to unread rows', 'lists of numbers', 18, () => ignoreUnreadRows(results.RowList)],
  ['a count that ignores writes to unread rows', 'lists of numbers', 4, () => ignoreUnreadRows(results.RowCount)],
  ['a limited list that is not read again after losing a row', 'lists of numbers', 1, answerWithFewerRows],
  ['a read-ahead that answers a wider read', 'lists of numbers', 49, coverEveryRead],
  [
    "a list without the handler's own writes",
    'lists of times',
    9,
    () => vi.spyOn(results, 'withChanges').mockImplementation((_, stored) => stored),
  ],
  ['an order that ignores the collation', 'lists of text', 13, () => changeTypes(() => ({ rank: (value) => value as string }))],
  ['an inclusive bound that every mode treats as exclusive', 'lists of numbers', 5, excludeLowerBounds],
]

export function describeFaults(faults: readonly Fault[]): void {
  it.each(faults)('a pinned scenario has no difference, but detects %s', async (_, schema, seed, plant) => {
    expect(await (await startDifferential('sqlite', schema)).differenceAt(seed)).toBeNull()
    const fault = plant()
    afterTest(() => fault.mockRestore())
    expect(await (await startDifferential('sqlite', schema)).differenceAt(seed), 'Pin a seed that detects the fault.').not.toBeNull()
  })
}
