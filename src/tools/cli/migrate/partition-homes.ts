/**
 * The step of `headrace migrate` for an app with partitions in PostgreSQL. Creates or checks the layout, and then
 * migrates and checks the home of each partition.
 */
import type { Definition } from '../../../app/definition.ts'
import { checkPartitionable, routingRulesOf } from '../../../app/partitioning.ts'
import type { Finding, Participant, ParticipantHandle } from '../../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../../databases/postgres/participant.ts'
import { partitionAccessRemedy } from '../../../databases/postgres/system-tables/system-schema.ts'
import type { ServerLayout } from '../../../home/partition-contract.ts'
import {
  checkConnections,
  checkRoot,
  describeRoot,
  indexesOf,
  migrateHomes,
  type Root,
  readRoot,
  refuseVanishedPartitions,
  schemaOf,
  selectRoot,
} from '../../../home/postgres/partition-layout.ts'
import { createEmptyHomes } from '../../../home/resize/replace-homes.ts'
import { settleLayout } from '../../../home/postgres/settle-layout.ts'
import { sealedAppName } from '../../../home/postgres/start.ts'
import * as sql from '../../../home/postgres/statements.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'

/** One database on a server. `shard` is its place in `urls`. */
export type Target = Pick<Root, 'handle' | 'shard'>

const migrateRemedy = 'Run headrace migrate with the account that owns the tables.'

/** Returns null if the database has no partitions, or if its root cannot be read. The checks of the database report why. */
export async function layoutIn(participant: Participant): Promise<ServerLayout | null> {
  if (participant.engine !== 'postgres') return null
  const read = async (part: ReturnType<typeof selectRoot>) => (await (participant as PostgresParticipant).query([part]))[0]?.rows[0]
  try {
    if (!String((await read(sql.selectHomeUnlocked()))?.['app']).endsWith(sealedAppName(''))) return null
    return JSON.parse(String((await read(selectRoot()))?.['positions'])) as ServerLayout
  } catch (error) {
    if (HeadraceError.is(error)) return null
    throw error
  }
}

/** Compares the databases with the app, and gives a new app its layout unless `onlyCheck` is set. Throws like `settleLayout`. */
export async function migrateLayout(definition: Definition, targets: readonly Target[], onlyCheck: boolean): Promise<Finding[]> {
  checkPartitionable(definition)
  const { name: app, partitions = 1, options } = definition
  const declared = { count: partitions, rules: routingRulesOf(definition) }
  const handles = targets.map(({ handle }) => handle)
  if (!onlyCheck) await settleLayout(handles, declared, { app, statementTimeoutMs: options.statementTimeoutMs, databaseWaitMs: 0 })
  const roots = await Promise.all(targets.map(({ handle, shard }) => readRoot(handle, shard, app)))
  for (const root of roots) checkRoot(root, declared, roots)
  const layouts = roots.map(({ layout }) => layout as ServerLayout | null)
  const count = layouts[0]?.count ?? declared.count
  checkConnections(roots, count)
  const unfinished = roots.find((_, index) => layouts[index] === null || layouts[index]?.isIncomplete)
  if (unfinished !== undefined)
    return [{ name: 'layout', level: 'error', message: `${describeRoot(unfinished)} has no complete layout yet.`, remedy: migrateRemedy }]
  const message = `The app has ${count} partitions`
  if (count === declared.count) return [{ name: 'layout', level: 'ok', message: `${message}, as its file declares.` }]
  return [{ name: 'layout', level: 'warning', message: `${message}, not ${declared.count}.`, remedy: `Set partitions: ${count}.` }]
}

/** Reports only the first home with an error, because all homes have the same privileges. */
export async function migratePartitions(
  target: Target,
  app: string | undefined,
  onlyCheck: boolean,
  startOver: boolean,
): Promise<Finding[]> {
  const layout = await withSchema(target.handle, app, undefined, async (root) => {
    const found = await layoutIn(root)
    if (found !== null && !startOver) await refuseVanishedPartitions(root, found)
    if (found !== null && !onlyCheck) await migrateHomes(root, found, true)
    if (found !== null && startOver) await createEmptyHomes(root, found)
    return found
  })
  if (layout === null) return []
  const schemas = indexesOf(layout).map((index) => schemaOf(layout, index))
  for (const schema of [...schemas, ...layout.sealedSchemas]) {
    const failed = (await withSchema(target.handle, app, schema, (home) => home.check(true))).find(({ level }) => level === 'error')
    if (failed === undefined) continue
    return [{ name: 'homes', level: 'error', message: `${schema}: ${failed.message}`, remedy: partitionAccessRemedy }]
  }
  const names = schemas.length === 1 ? `the schema ${schemas[0]}` : `the schemas ${schemas[0]} to ${schemas.at(-1)}`
  return [{ name: 'homes', level: 'ok', message: `${describeRoot(target)} has the tables of its partitions in ${names}.` }]
}

async function withSchema<T>(
  handle: ParticipantHandle,
  app: string | undefined,
  homeSchema: string | undefined,
  use: (participant: PostgresParticipant) => Promise<T>,
): Promise<T> {
  const participant = (await handle.connect({ branchesMax: 1, app, homeSchema })) as PostgresParticipant
  try {
    return await use(participant)
  } finally {
    await participant.close()
  }
}
