/**
 * The process of the owner. It loads the app first and the owner's own code
 * second, because the node starts the reader as soon as it knows that the app needs one.
 */
import { keepDataPrivate } from '../home/privacy.ts'
import { blame } from '../owner/strays.ts'
import { warnDeprecated } from '../std/deprecation.ts'
import { leaveWarningsOfOpenFiles } from '../std/open-files.ts'
import { obey, strayRejections } from './obey.ts'
import { loadOrdered } from './order.ts'
import type { OwnerOrder } from './owner.ts'

obey<OwnerOrder>(async (order, { loaded, failed, logFrom }) => {
  const { past, logCommands } = order
  if (past !== null) leaveWarningsOfOpenFiles()
  const { definition, dataDir, leaveQueue } = await loadOrdered(order)
  if (past === null) definition.deprecations.forEach(warnDeprecated)
  keepDataPrivate({ ...definition, dataDir }, order.dataDir === undefined && definition.options.isDataDirDefault)
  const hasReader = definition.queries.size > 0 || definition.identify !== null
  loaded(hasReader)
  logFrom(definition.name, logCommands)
  // Before the first batch: it may have waited in home.
  strayRejections(definition.name, blame)
  const { runOwner } = await import('./owner.ts')
  return runOwner(order, { definition, dataDir, leaveQueue, hasReader }, failed)
})
