/**
 * The transaction that replaces the homes of one generation with those of the next. It locks the row of every old home
 * first. Each commit of an owner updates that row, so nothing changes while the rows are copied, and the seal then
 * fences off the owners.
 */
import { randomBytes, randomUUID } from 'node:crypto'
import { isDeepStrictEqual } from 'node:util'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { lockIdOf } from '../../databases/postgres/epoch-locks.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { decisionPart } from '../../databases/postgres/system-tables/statements.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { isDeadEventSql } from '../dead-events.ts'
import { type ServerLayout, sealedOwner } from '../partition-contract.ts'
import { holdMsMax } from '../postgres/cluster-statements.ts'
import { followUpState, markAsCopy, saveLocation, saveSchedules } from '../postgres/follow-up-statements.ts'
import { PostgresOutcomes } from '../postgres/outcomes.ts'
import { indexesOf, schemaOf, selectRoot } from '../postgres/partition-layout.ts'
import { sealedAppName } from '../postgres/start.ts'
import * as sql from '../postgres/statements.ts'
import { initialRotation, parseRotation } from '../postgres/table-rotation.ts'
import { deploymentOf } from '../servers/recovery.ts'
import type { ResizeTarget } from './contract.ts'
import { type MovedCounts, type NewHome, type OldHome, RowCopier, refusal } from './row-copier.ts'

/** The timeout for a statement on one page of rows, and for the wait for a home's row. */
const statementTimeoutMs = 60_000
const lockTimeoutMs = 2_000

export interface Resize {
  readonly app: string
  readonly target: ResizeTarget
  /** Null if the app has no partitions yet. Its root is then the only old home. */
  readonly before: ServerLayout | null
  readonly after: ServerLayout
  /** The schemas of the old homes, by partition. */
  readonly schemas: readonly string[]
}

export const schemasOf = (layout: ServerLayout): string[] => indexesOf(layout).map((index) => schemaOf(layout, index))

/** Returns true if partitions can go on with the source of commands that a home records. */
export const allowsPartitions = (queue: unknown): boolean => queue == null || queue === 'kafka'

const waitingEvents = (): PipelineStatement =>
  sql.uncachedQuery(`select count(*) as count from headrace.headrace_event where not (${isDeadEventSql('event')})`)

export async function countWaitingEvents(root: PostgresParticipant, schemas: readonly string[]): Promise<number> {
  const results = await root.query(schemas.map((schema) => root.systemSchema.inHome(schema, waitingEvents())))
  return results.reduce((sum, { rows }) => sum + Number(rows[0]?.['count']), 0)
}

const seal = (app: string, openMs: number): PipelineStatement =>
  sql.write(
    `update headrace.headrace_home
set app = $1, node = $2, owner = $2, newer_owner = $2, epoch = epoch + 1, closed = true, successor = null, open_ms = $3`,
    sealedAppName(app),
    sealedOwner,
    openMs,
  )

const saveLayout = (layout: ServerLayout): PipelineStatement =>
  sql.write('update headrace.headrace_home set positions = $1, epoch = epoch + 1', JSON.stringify(layout))

/** The row of a home that no owner has opened yet. */
const unopened = (identity: string): sql.HomeRow => {
  return { owner: identity, epoch: 1, batch: 0, position: 0, openMs: 0, rotation: initialRotation, tried: null, closed: true }
}

const createHome = (app: string, identity: string, queue: string | null = null): PipelineStatement[] => [
  decisionPart({ gid: claimGidOf(app), verdict: 'abort', participants: [deploymentOf(identity)], decidedAt: Date.now() }),
  sql.insertHome(app, identity, randomBytes(32).toString('base64url'), '', unopened(identity), queue),
]

/** Gives each empty home its row. After a change of the number of partitions, an owner does not create that row itself. */
export async function createEmptyHomes(root: PostgresParticipant, layout: ServerLayout): Promise<void> {
  if (layout.sealedSchemas.length === 0) return
  const app = String((await root.query([selectRoot()]))[0]?.rows[0]?.['app']).replace(sealedAppName(''), '')
  for (const schema of schemasOf(layout)) {
    const inHome = (parts: readonly PipelineStatement[]) => root.query(parts.map((part) => root.systemSchema.inHome(schema, part)))
    if ((await inHome([sql.selectHomeUnlocked()]))[0]?.rows.length === 0) await inHome(createHome(app, randomUUID()))
  }
}

/** Returns null, and changes nothing, if an event is waiting. */
export async function replaceHomes(root: PostgresParticipant, plan: Resize): Promise<MovedCounts | null> {
  const { app, target, before, after } = plan
  // The idle timeout releases the homes if this process is frozen.
  const branch = await root.begin({ gid: 'home', statementTimeoutMs, lockTimeoutMs, idleMsMax: holdMsMax })
  const queryIn = (schema: string) => async (parts: readonly PipelineStatement[]) =>
    (await branch.query(parts.map((part) => root.systemSchema.inHome(schema, part)))).map(({ rows }) => rows)
  try {
    const { app: name, queue, positions } = (await branch.query([sql.selectHomeForUpdate(), selectRoot()]))[1]?.rows[0] ?? {}
    const stored: unknown = name === app ? null : JSON.parse(String(positions))
    if (!allowsPartitions(queue) || !isDeepStrictEqual(stored, before))
      throw refusal('A starting node or another command has changed the layout meanwhile. Run the command again.')
    const old: (OldHome & { readonly row: Row })[] = []
    for (const query of plan.schemas.map(queryIn)) {
      if ((await query([sql.selectHomeForUpdate()]))[0]?.length === 0) await query(createHome(app, randomUUID()))
      const results = await query([sql.selectHomeUnlocked(), sql.positions(), followUpState(), waitingEvents()])
      const row: Row = Object.assign({}, ...results.flat())
      if (Number(row['count']) > 0) return null
      const outcomes = new PostgresOutcomes(String(row['identity']), parseRotation(String(row['turns'])))
      old.push({ query, outcomes, row, exchangeState: row['positions'] as string | null })
    }
    const inherited = target.inheritPositions(old.map(({ exchangeState }) => exchangeState))
    const source = old.map(({ row }) => row['queue']).find((each) => typeof each === 'string')
    const highest = (column: string): number => Math.max(...old.map(({ row }) => Number(row[column])))
    const openMs = highest('open_ms')
    for (const { query } of old) await query([seal(app, openMs)])
    crashPoint('resize.after-seal')
    const homes = schemasOf(after).map((schema): NewHome => {
      const identity = randomUUID()
      return { query: queryIn(schema), identity, outcomes: new PostgresOutcomes(identity, initialRotation), rotation: initialRotation }
    })
    const copier = new RowCopier({ old, homes, target, rules: after.rules, openMs, position: highest('position') })
    await copier.copyAll()
    for (const [index, { query, identity, rotation }] of homes.entries()) {
      const row = unopened(identity)
      const advance = sql.advanceHome(row, { ...row, position: copier.position, openMs, rotation })
      await query([
        ...createHome(app, identity, source),
        advance,
        sql.savePositions(inherited[index] as string),
        ...followUpStateOf(index, old, target),
      ])
    }
    crashPoint('resize.before-decision')
    await branch.commitWith([saveLayout(after)])
    crashPoint('resize.after-decision')
    // A frozen owner may still have locked rows of the app's tables. Otherwise the idle timeout of its session releases them.
    for (const { row } of old)
      await root.terminateOlderSessions(lockIdOf(String(row['identity'])), Number(row['epoch']) + 1).catch(() => undefined)
    return copier.counts
  } finally {
    await branch.abort()
  }
}

/** Returns the statements that give a new home the records of its schedules, and the permission to call `perform`. */
function followUpStateOf(index: number, old: readonly { readonly row: Row }[], target: ResizeTarget): PipelineStatement[] {
  const records = old.flatMap(({ row }) =>
    (JSON.parse(String(row['schedules'] ?? '[]')) as [name: string, record: unknown][]).filter(
      ([name]) => target.partitionOfSchedule(name) === index,
    ),
  )
  const areOriginal = old.map(({ row }) => row['is_original'])
  return [
    ...(records.length === 0 ? [] : [saveSchedules(JSON.stringify(records))]),
    ...(areOriginal.includes(false) ? [markAsCopy()] : areOriginal.includes(true) ? [saveLocation()] : []),
  ]
}
