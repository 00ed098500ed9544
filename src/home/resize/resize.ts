/**
 * Changes the number of partitions of an app whose partitions share one PostgreSQL database.
 *
 *   1 Check that the change is possible.
 *   2 Create the schemas of the next generation. Nothing reads them yet.
 *   3 Hold the owners (hold.ts), until no event waits. Events cannot be moved, because each home keeps their order.
 *   4 In one transaction, seal the old homes, fill the new ones, and store the layout (replace-homes.ts). This decides.
 *
 * After a kill before that commit, the old owners go on. After the commit, the nodes find the new layout by themselves.
 */
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { lockErrorCodes } from '../../databases/sql/migration-lock-retry.ts'
import { pause } from '../../std/async/backoff.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ServerLayout } from '../partition-contract.ts'
import { withNewRules } from '../partition-layout.ts'
import { liveNodes, nodeInfoIn } from '../postgres/cluster-statements.ts'
import {
  checkConnections,
  describeRoot,
  migrateHomes,
  newLayout,
  type Root,
  refuseLeftoverHomes,
  selectRoot,
  withRoot,
} from '../postgres/partition-layout.ts'
import { readSealedHomes } from '../postgres/sealed-outcomes.ts'
import * as sql from '../postgres/statements.ts'
import type { ResizeTarget } from './contract.ts'
import { type MovedCounts, refusal } from './row-copier.ts'
import { whileHeld } from './hold.ts'
import { allowsPartitions, countWaitingEvents, type Resize, replaceHomes, schemasOf } from './replace-homes.ts'

/** A node counts as running for this long after its last heartbeat. */
const silentMsMax = 2_000
/**
 * The time between the start of the hold and the seal. Owners see the hold within that time. An owner that does not see
 * it has stopped trusting its cache by then (`ownershipCertainMs` in `cluster/cache-freshness.ts`).
 */
const noticeMs = 600
/** How long callers are held while events wait or a home is locked. */
const drainMsMax = 5_000
const pollMs = 50

/** Returns null if the app already has that many partitions. Writes nothing. Throws 'resize-refused', 'partitions-differ' or 'database-unfit'. */
export function planResize(root: Root, app: string, target: ResizeTarget): Promise<Resize | null> {
  const where = describeRoot(root)
  if (root.layout === null)
    throw refusal(
      `${where} has no home of the app. For a new app, set partitions: ${target.count} in its file, and run headrace migrate. If its home is a file, move that home here first, with headrace migrate.`,
    )
  const before = root.layout === 'unpartitioned' ? null : root.layout
  const rules = withNewRules(before?.rules ?? {}, target) ?? before?.rules ?? {}
  const { count } = target
  if (count === (before?.count ?? 1)) return Promise.resolve(null)
  checkConnections([root], count)
  return withRoot(root.handle, app, async (participant) => {
    if (await participant.hasPendingSteps()) throw refusal(`${where} has the tables of an earlier release. Run headrace migrate first.`)
    const schemas = before === null ? [root.schema] : schemasOf(before)
    const stillRead = await readSealedHomes(participant, before?.sealedSchemas ?? [])
    const after: ServerLayout = {
      ...(before === null ? newLayout(root, target) : { ...before, generation: before.generation + 1 }),
      count,
      rules,
      earlierCounts: [...new Set([...(before?.earlierCounts ?? []), schemas.length])],
      sealedSchemas: [...stillRead.map(({ schema }) => schema), ...schemas],
    }
    if (before === null) {
      await refuseLeftoverHomes(participant, after, false)
      await checkUnpartitioned(participant)
    }
    const [nodes] = await participant.query([liveNodes(silentMsMax)])
    const events = await countWaitingEvents(participant, schemas)
    if (events > 0 && nodes?.rows.length === 0)
      throw refusal(`Events are waiting (${events}), and no node is running. Start a node, which publishes them.`)
    return { app, target, before, after, schemas }
  })
}

async function checkUnpartitioned(root: PostgresParticipant): Promise<void> {
  const results = await root.query([selectRoot(), sql.unfinishedBatches(), liveNodes(silentMsMax)])
  const [[home] = [], unfinished = [], nodes = []] = results.map(({ rows }) => rows)
  if (!allowsPartitions(home?.['queue']))
    throw refusal(
      `The app has read its commands from ${home?.['queue']}, but partitions can read commands only from Kafka. Let the queue drain, and start the app once with --queue none.`,
    )
  if (sql.unfinishedBatchesIn(unfinished).length > 0)
    throw refusal('A batch over several databases has not finished. Start the app with those databases, which finishes the batch.')
  const stuck = nodes.find((node) => nodeInfoIn(node).followsPartitions !== true)
  if (stuck !== undefined)
    throw refusal(
      `The node '${stuck['name']}' could not go on with partitions. Run it with headrace start, this version of Headrace, and a partitionBy for every command. Or stop it.`,
    )
}

/** Throws 'resize-refused' if nothing has changed. After another error, the layout shows whether the change has happened. */
export function resize(handle: ParticipantHandle, plan: Resize): Promise<MovedCounts> {
  return withRoot(handle, plan.app, async (root) => {
    await migrateHomes(root, plan.after, false)
    crashPoint('resize.after-schemas')
    return whileHeld(root, plan.schemas, async () => {
      await pause(noticeMs)
      crashPoint('resize.after-hold')
      for (const until = performance.now() + drainMsMax; ; await pause(pollMs)) {
        const isLast = performance.now() > until
        const events = await countWaitingEvents(root, plan.schemas)
        if (events > 0 && isLast)
          throw refusal(`Events are still waiting (${events}). Make sure that their queue accepts them, and wait until they are published.`)
        try {
          const moved = events > 0 ? null : await replaceHomes(root, plan)
          if (moved !== null) return moved
        } catch (error) {
          // An owner has been committing, or a node has just created a home.
          const isRace = HeadraceError.is(error) && (lockErrorCodes.has(error.code) || error.code === 'gid-taken')
          if (!isRace || isLast) throw error
        }
      }
    })
  })
}
