/** The process of the reader: queries and the check of who is calling run where no command waits for either. */
import { rmSync } from 'node:fs'
import { readerFigures } from '../observe/process-metrics.ts'
import { leaveWarningsOfOpenFiles } from '../std/open-files.ts'
import { type AppOrder, loadOrdered } from './order.ts'
import { obey, strayRejections } from './obey.ts'
import type { NodePaths } from './paths.ts'
import { openReader } from './reader.ts'
import { SignWriter } from './signs.ts'

export interface ReaderOrder extends AppOrder {
  readonly paths: NodePaths
}

obey<ReaderOrder>(async (order, { logFrom }) => {
  leaveWarningsOfOpenFiles()
  const { paths, queue: _, ...app } = order
  const { definition, dataDir } = await loadOrdered(app)
  logFrom(definition.name)
  strayRejections(definition.name)
  rmSync(paths.reader, { force: true })
  return openReader({ definition, dataDir, path: paths.reader, signs: new SignWriter(paths.querySigns), figures: readerFigures() })
})
