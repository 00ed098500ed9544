/** Plants faults in the batching of tables, and checks that the differential test finds each of them. */
import { expect, it, vi } from 'vitest'
import { tableCatalog } from '../../src/databases/sqlite/table-catalog.ts'
import { Run } from '../../src/owner/tables/run.ts'
import { WriteLog } from '../../src/owner/tables/write-log.ts'
import type { Write } from '../../src/owner/tables/writes.ts'
import { afterTest } from '../support/apps.ts'
import { startDifferential } from './differential.ts'
import type { SchemaName } from './schemas.ts'

const seedsMax = 100

/** Changes each write before the log takes it. */
function beforePush(change: (write: Write) => unknown) {
  const { push } = WriteLog.prototype
  return vi.spyOn(WriteLog.prototype, 'push').mockImplementation(function (this: WriteLog, write) {
    change(write)
    push.call(this, write)
  })
}

function giveEachWriteItsOwnRow() {
  let count = 0
  return beforePush((write) => Object.assign(write, { id: String(count++) }))
}

function compareKeysExactly() {
  const { describe } = tableCatalog
  return vi.spyOn(tableCatalog, 'describe').mockImplementation(async (database, name) => {
    const schema = await describe(database, name)
    for (const column of schema?.columns.values() ?? []) Object.assign(column, { type: { ...column.type, fold: String } })
    return schema
  })
}

it.each<[string, SchemaName, () => { mockRestore(): void }]>([
  ['validation that accepts outdated reads', 'checks and ranges', () => vi.spyOn(Run.prototype, 'isCurrent', 'get').mockReturnValue(true)],
  ['a write order that ignores foreign keys', 'foreign keys', () => beforePush(({ shape }) => shape.table.links.splice(0))],
  ['a write order that ignores earlier writes to the row', 'checks and ranges', giveEachWriteItsOwnRow],
  [
    'merging that hides a value from a check',
    'checks and ranges',
    () => beforePush(({ shape }) => Object.assign(shape, { isMergeable: shape.verb !== 'insert' && !shape.isRelated })),
  ],
  ['key matching that ignores the collation', 'case-insensitive keys', compareKeysExactly],
])('finds %s', async (_, schema, plant) => {
  const fault = plant()
  afterTest(() => fault.mockRestore())
  const { differenceAt } = await startDifferential('sqlite', schema)
  let seed = 1
  while (seed <= seedsMax && (await differenceAt(seed)) === null) seed++
  expect(seed).toBeLessThanOrEqual(seedsMax)
})
