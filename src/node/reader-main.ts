/** The process of the reader: queries and the check of who is calling run where no command waits for either. */
import { rmSync } from 'node:fs'
import { leaveWarningsOfOpenFiles } from '../std/open-files.ts'
import { type AppOrder, loadOrdered } from './order.ts'
import { obey, strayRejections } from './obey.ts'
import type { Places } from './places.ts'
import { openReader } from './reader.ts'
import { SignWriter } from './signs.ts'

export interface ReaderOrder extends AppOrder {
  readonly places: Places
}

obey<ReaderOrder>(async (order, { logFrom }) => {
  leaveWarningsOfOpenFiles()
  const { places, queue: _, ...app } = order
  const { definition, dataDir } = await loadOrdered(app)
  logFrom(definition.name)
  strayRejections(definition.name)
  rmSync(places.reader, { force: true })
  return openReader({ definition, dataDir, path: places.reader, signs: new SignWriter(places.querySigns) })
})
