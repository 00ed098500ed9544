/** The deliberate bugs that the property test must detect. It runs the source code in its own process, so each bug replaces a method. */
import { type MockInstance, vi } from 'vitest'
import { LiveResults } from '../../../src/owner/live/live-results.ts'
import { WriteRecorder } from '../../../src/owner/live/write-recorder.ts'
import { rowAfter } from '../../../src/owner/tables/row-writes.ts'
import type { SchemaName } from './rounds.ts'

/** An update raises only the tags of the new row. */
function forgetOldRow() {
  const { listenerFor } = WriteRecorder.prototype
  return vi.spyOn(WriteRecorder.prototype, 'listenerFor').mockImplementation(function (this: WriteRecorder, command) {
    const listener = listenerFor.call(this, command)
    return (write, before) => listener(write, before && write.shape.method === 'update' ? rowAfter(write, before) : before)
  })
}

/** A result counts as current from the end of its load. */
function missWritesDuringLoad() {
  const { load } = LiveResults.prototype
  return vi.spyOn(LiveResults.prototype, 'load').mockImplementation(async function (this: LiveResults, read) {
    return { ...(await load.call(this, read)), version: this.version }
  })
}

/** The name of a fault, the schema and the pinned seed that reveal the fault, the report, and the function that plants the fault. */
type Fault = readonly [name: string, schema: SchemaName, seed: number, report: string, plant: () => MockInstance]

export const liveFaults: readonly Fault[] = [
  ['a missing tag for the old row', 'unique indexes', 2, 'A result is stale:', forgetOldRow],
  ['a write during a load that goes unnoticed', 'case-insensitive keys', 1, 'after a write during its load', missWritesDuringLoad],
]
