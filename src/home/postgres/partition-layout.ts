/**
 * Reads, creates and checks the layout of an app whose partitions are in PostgreSQL (see `../partition-contract.ts`).
 *
 * A sealed home reads no log, so the root stores the layout in place of the read positions. Each change of the layout
 * raises the root's epoch, which the nodes see with their next heartbeat.
 *
 * No transaction spans the shards. So the first start marks the layout as incomplete until every shard has it. After
 * that, a shard without a layout is the wrong database, and is refused.
 */
import { randomBytes, randomUUID } from 'node:crypto'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { decisionPart } from '../../databases/postgres/system-tables/statements.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { connectionsFor } from '../node-connections.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { nameTag } from '../../std/hash.ts'
import type { HomeOptions } from '../contract.ts'
import { type Partition, type ServerLayout, sealedOwner } from '../partition-contract.ts'
import { type DeclaredLayout, withNewRules } from '../partition-layout.ts'
import { closeWithTimeout, deploymentOf } from '../servers/recovery.ts'
import { vanishedError } from '../vanished-tables.ts'
import { prepareHomeDatabase, refuseOtherHome, sealedAppName } from './start.ts'
import * as sql from './statements.ts'
import { initialRotation } from './table-rotation.ts'

/** A schema name has at most 63 bytes, and the suffix of a partition needs up to 13. */
const prefixBytesMax = 50

export type RootOptions = Pick<HomeOptions, 'app' | 'databaseWaitMs' | 'statementTimeoutMs'>

export const schemaOf = ({ schemaPrefix, generation }: ServerLayout, index: number): string => `${schemaPrefix}_g${generation}_p${index}`

/** Returns the partitions whose homes are in the database that stores this layout. */
export const indexesOf = ({ shard, count }: ServerLayout): number[] =>
  shard === undefined ? Array.from({ length: count }, (_, index) => index) : [shard]

export function partitionOf(layout: ServerLayout, index: number): Partition {
  const { count, generation, sealedSchemas } = layout
  return { index, count, generation, schema: schemaOf(layout, index), sealedSchemas }
}

export const selectRoot = (): ReturnType<typeof sql.query> => sql.query('select app, queue, positions from headrace.headrace_home')

/** Identifies the server and the database, and returns the number of connections that the server allows the app's role. */
const selectServer = (): ReturnType<typeof sql.query> =>
  sql.query(`select pg_postmaster_start_time()::text as server, current_database() as database, least(
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int,
  (select nullif(rolconnlimit, -1) from pg_roles where rolname = session_user)) as connections`)

/** Returns the schemas that have the tables of a home, whichever app they belong to. */
async function listHomeSchemas(root: PostgresParticipant): Promise<string[]> {
  const text = "select nspname from pg_class join pg_namespace on pg_namespace.oid = relnamespace where relname = 'headrace_home'"
  const [found] = await root.query([sql.query(text)])
  return found?.rows.map(({ nspname }) => String(nspname)) ?? []
}

/** What one database of an app holds. */
export interface Root {
  readonly handle: ParticipantHandle
  /** The database's place in `urls`. Undefined if the database holds all partitions. */
  readonly shard: number | undefined
  /** Null if the app has never started on this database. 'unpartitioned' if the app has an ordinary home there. */
  readonly layout: ServerLayout | 'unpartitioned' | null
  readonly schema: string
  readonly server: string
  readonly database: string
  readonly connections: number
}

export const describeRoot = ({ handle, shard }: Pick<Root, 'handle' | 'shard'>): string =>
  shard === undefined ? `PostgreSQL '${handle.name}'` : `Shard ${shard} of PostgreSQL '${handle.name}'`

export async function withRoot<T>(handle: ParticipantHandle, app: string, use: (root: PostgresParticipant) => Promise<T>): Promise<T> {
  const participant = (await handle.connect({ branchesMax: 1, app })) as PostgresParticipant
  try {
    return await use(participant)
  } finally {
    await closeWithTimeout(participant)
  }
}

/** Throws 'tables-missing', 'database-claimed' or 'engine-unavailable'. */
export function readRoot(handle: ParticipantHandle, shard: number | undefined, app: string): Promise<Root> {
  return withRoot(handle, app, async (participant) => {
    const [[home], [{ server, database, connections } = {}]] = (await participant.query([sql.selectHomeUnlocked(), selectServer()])).map(
      ({ rows }) => rows,
    ) as [Record<string, string>[], Record<string, string>[]]
    refuseOtherHome(handle.name, home, { app, queue: null, isRoot: true })
    // Tables of an earlier version have no column for the layout, so it is read only from a sealed home.
    const text = home?.['app'] === sealedAppName(app) ? (await participant.query([selectRoot()]))[0]?.rows[0]?.['positions'] : undefined
    const layout = home === undefined ? null : text === undefined ? 'unpartitioned' : (JSON.parse(String(text)) as ServerLayout)
    const { schema } = participant.systemSchema
    return { handle, shard, layout, schema, server: String(server), database: String(database), connections: Number(connections) }
  })
}

const differs = (message: string): HeadraceError => new HeadraceError('partitions-differ', message)

/** Throws 'partitions-differ' unless the database fits the app, and the other shards that have been read. */
export function checkRoot(root: Root, declared: DeclaredLayout, all: readonly Root[]): void {
  const { layout, shard } = root
  const where = describeRoot(root)
  const earlier = all.filter((other) => (other.shard ?? 0) < (shard ?? 0))
  const twin = earlier.find(
    ({ server, database, schema }) => server === root.server && database === root.database && schema === root.schema,
  )
  if (twin !== undefined) throw differs(`${where} is the same database as shard ${twin.shard}. Give each shard a database of its own.`)
  if (layout === 'unpartitioned')
    throw differs(
      shard === undefined
        ? `${where} has the app's data without partitions. Run: headrace partitions set ${declared.count}`
        : `${where} has the app's data without partitions. Shards must begin as new databases. Use url for this database.`,
    )
  const others = all.flatMap((other) => (other !== root && other.layout !== 'unpartitioned' ? (other.layout ?? []) : []))
  if (layout === null) {
    if (others.every(({ isIncomplete }) => isIncomplete)) return
    throw differs(`${where} has no partition of the app, but other shards do. Correct its URL, or restore its data.`)
  }
  if ((layout.shard === undefined) !== (shard === undefined))
    throw differs(
      shard === undefined ? `${where} is shard ${layout.shard} of the app. Use urls.` : `${where} has all partitions of the app. Use url.`,
    )
  if (shard !== undefined && layout.count !== declared.count)
    throw differs(
      `${where} is one of ${layout.count} shards, but urls has ${declared.count}. The number of shards is fixed. Restore the list.`,
    )
  if (layout.shard !== shard) throw differs(`${where} holds partition ${layout.shard}. Put the urls back into their original order.`)
  if (others.some(({ secret }) => secret !== layout.secret))
    throw differs(`${where} belongs to another installation of the app than the other shards. Correct the urls.`)
  if (layout.count !== declared.count && !layout.earlierCounts.includes(declared.count))
    throw differs(
      `The app has partitions: ${declared.count}, but ${where} has ${layout.count}. Set partitions: ${layout.count}, or run: headrace partitions set ${declared.count}`,
    )
  withNewRules(layout.rules, declared)
}

/** Throws 'database-unfit' if a server does not allow enough connections for its partitions and one node. */
export function checkConnections(roots: readonly Root[], count: number): void {
  for (const root of roots) {
    const databases = roots.filter(({ server }) => server === root.server).length
    const partitions = root.shard === undefined ? count : databases
    const needed = connectionsFor(partitions, databases, 1)
    if (needed > root.connections)
      throw new HeadraceError(
        'database-unfit',
        `${describeRoot(root)} allows ${root.connections} connections, but its server needs ${needed} for ${partitions} partitions and one node, and more for queries. Raise max_connections and any connection limit of the role, or use fewer partitions.`,
        { details: { database: root.handle.name, check: 'connections' } },
      )
  }
}

/** Returns the layout of a first generation. The caller sets the members that differ. */
export function newLayout({ schema }: Pick<Root, 'schema'>, { count, rules }: DeclaredLayout): ServerLayout {
  const schemaPrefix = Buffer.byteLength(schema) <= prefixBytesMax ? schema : `headrace_${nameTag(schema)}`
  return { generation: 1, count, rules, secret: randomBytes(32).toString('base64url'), schemaPrefix, earlierCounts: [], sealedSchemas: [] }
}

/** Throws 'tables-vanished' if a stored layout lacks one of its homes. All homes are created before their layout is stored. */
export async function refuseVanishedPartitions(root: PostgresParticipant, layout: ServerLayout): Promise<void> {
  const existing = new Set(await listHomeSchemas(root))
  const lost = [...indexesOf(layout).map((index) => schemaOf(layout, index)), ...layout.sealedSchemas].filter((each) => !existing.has(each))
  if (lost.length > 0)
    throw vanishedError(`PostgreSQL '${root.name}' has lost Headrace's tables in ${lost.join(', ')}`, { database: root.name })
}

/** Creates the missing homes of a layout. With `isMigration`, also upgrades the existing ones, and copies the root's privileges again. */
export async function migrateHomes(root: PostgresParticipant, layout: ServerLayout, isMigration: boolean): Promise<void> {
  // Fails unless the root's own tables exist.
  await root.query([selectRoot()])
  const existing = new Set(await listHomeSchemas(root))
  for (const schema of indexesOf(layout).map((index) => schemaOf(layout, index)))
    if (isMigration || !existing.has(schema)) await root.migratePartition(schema)
  // The owners still read the sealed homes.
  if (isMigration) for (const schema of layout.sealedSchemas) if (schema !== root.systemSchema.schema) await root.migratePartition(schema)
}

/**
 * Gives the layout to every database that lacks it. `roots` must be all databases of the app, and must have passed
 * `checkRoot`. Throws 'home-taken' if another node was faster. The databases must then be read again.
 */
export async function createLayout(roots: readonly Root[], declared: DeclaredLayout, options: RootOptions): Promise<void> {
  let secret = roots.flatMap(({ layout }) => (layout === null || layout === 'unpartitioned' ? [] : [layout.secret]))[0]
  for (const root of roots) {
    if (root.layout !== null) continue
    const fresh = newLayout(root, declared)
    secret ??= fresh.secret
    const layout: ServerLayout = { ...fresh, secret, ...(root.shard !== undefined && { shard: root.shard, isIncomplete: true }) }
    await withRoot(root.handle, options.app, async (participant) => {
      await prepareHomeDatabase(participant, { ...options, queue: null, isRoot: true })
      await refuseLeftoverHomes(participant, layout, true)
      await migrateHomes(participant, layout, false)
      await insertRoot(participant, layout, options)
    })
  }
}

/**
 * Call this before a first layout is created. Throws 'partitions-differ' if a dropped root has left homes that were in
 * use. With `mayAdopt`, the new layout takes over such homes if the number of partitions has never changed.
 */
export async function refuseLeftoverHomes(root: PostgresParticipant, { schemaPrefix }: ServerLayout, mayAdopt: boolean): Promise<void> {
  const schemas = (await listHomeSchemas(root))
    .filter((each) => each.startsWith(schemaPrefix) && /^_g\d+_p\d+$/.test(each.slice(schemaPrefix.length)))
    .sort()
  if (schemas.length === 0) return
  const homes = await root.query(schemas.map((schema) => root.systemSchema.inHome(schema, sql.selectHomeUnlocked())))
  const isUsable = (schema: string, index: number): boolean => {
    const row = homes[index]?.rows[0]
    return row === undefined || (mayAdopt && schema.startsWith(`${schemaPrefix}_g1_`) && row['owner'] !== sealedOwner)
  }
  if (!schemas.every(isUsable))
    throw differs(
      `PostgreSQL '${root.name}' has lost the layout of its partitions. Restore a backup, or drop these schemas too: ${schemas.join(', ')}.`,
    )
}

async function insertRoot(participant: PostgresParticipant, layout: ServerLayout, { app, statementTimeoutMs }: RootOptions): Promise<void> {
  const identity = randomUUID()
  const row = { owner: sealedOwner, epoch: 1, batch: 0, position: 0, openMs: 0, rotation: initialRotation, tried: null, closed: true }
  const branch = await participant.begin({ gid: 'home', statementTimeoutMs })
  try {
    await branch.commitWith([
      decisionPart({ gid: claimGidOf(app), verdict: 'abort', participants: [deploymentOf(identity)], decidedAt: Date.now() }),
      sql.insertHome(sealedAppName(app), identity, randomBytes(32).toString('base64url'), sealedOwner, row, null),
      sql.savePositions(JSON.stringify(layout)),
    ])
  } catch (error) {
    await branch.abort()
    if (!HeadraceError.is(error) || error.code !== 'gid-taken') throw error
    if ((await participant.query([selectRoot()]))[0]?.rows.length === 1) throw new HeadraceError('home-taken')
    const message = `PostgreSQL '${participant.name}' belongs to the app '${app}', whose home is elsewhere. Move that home here with headrace migrate, and then run headrace partitions set.`
    throw new HeadraceError('database-claimed', message, { details: { database: participant.name }, cause: error })
  }
}

/**
 * Stores the rules of the app's new commands, and marks the layout as complete. Returns the stored layout. Throws
 * 'home-taken' if another node has changed the layout since it was read.
 */
export async function completeLayout(
  root: Root,
  declared: DeclaredLayout,
  { app, statementTimeoutMs }: RootOptions,
): Promise<ServerLayout> {
  const before = root.layout as ServerLayout
  const { isIncomplete, ...complete } = before
  const rules = withNewRules(before.rules, declared)
  if (rules === null && isIncomplete === undefined) return before
  const after = { ...complete, rules: rules ?? before.rules }
  return withRoot(root.handle, app, async (participant) => {
    const branch = await participant.begin({ gid: 'home', statementTimeoutMs })
    try {
      const [replaced] = await branch.commitWith([sql.replaceLayout(JSON.stringify(before), JSON.stringify(after))])
      if (replaced?.rows.length !== 1) throw new HeadraceError('home-taken')
      return after
    } finally {
      await branch.abort()
    }
  })
}
