/**
 * Looks up command ids in the sealed homes that a partition has replaced (`../resize`). Each sealed home has its own
 * index of fingerprints in memory, so a new id needs no query.
 *
 * A new home's clock (`openMs`) continues from the reading that the sealed homes record. It runs only while an owner
 * has the home open, so the retention period has really passed when any partition's clock says so. That partition
 * stops reading the sealed home, and empties its outcome tables.
 *
 * A log may repeat an old command until a partition has read its backlog. So the tables are emptied only when no
 * partition is catching up. Each partition tries after it has caught up, so the last partition succeeds.
 */
import type { PipelineStatement, Result } from '../../connections/postgres/pipeline.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { idPageTable, outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'
import { detach } from '../../std/async/detach.ts'
import type { StoredOutcome } from '../contract.ts'
import { type Partition, sealedOwner } from '../partition-contract.ts'
import { type LocatorSource, locatorReader, retryUntilClosed } from './id-fingerprint-loader.ts'
import { lockTableNoWait, truncate } from './outcome-statements.ts'
import { PostgresOutcomes, type RunQuery } from './outcomes.ts'
import * as sql from './statements.ts'
import { initialRotation, outcomeCountOf, parseRotation, serializeRotation, type TableRotation } from './table-rotation.ts'

const truncateMsMax = 120_000

export interface SealedHome {
  readonly schema: string
  readonly identity: string
  readonly rotation: TableRotation
  /** The reading of the homes' clock at the time of the seal. */
  readonly sealedAtMs: number
}

/** Returns the sealed homes that still have outcomes. */
export async function readSealedHomes(
  participant: PostgresParticipant,
  schemas: readonly string[],
  query = (parts: readonly PipelineStatement[]): Promise<readonly Result[]> => participant.query(parts),
): Promise<SealedHome[]> {
  if (schemas.length === 0) return []
  const results = await query(schemas.map((schema) => participant.systemSchema.inHome(schema, sql.selectHomeUnlocked())))
  return schemas.flatMap((schema, index) => {
    const { identity, turns, open_ms: openMs } = results[index]?.rows[0] ?? {}
    // `headrace migrate --start-over` has replaced the tables.
    if (identity === undefined) return []
    const rotation = parseRotation(String(turns))
    const isEmpty = outcomeCountOf(rotation) === 0 && rotation.spent.length === 0
    return isEmpty ? [] : [{ schema, identity: String(identity), rotation, sealedAtMs: Number(openMs) }]
  })
}

/** Fails with a division by zero unless home is sealed. After a failover that has lost the seal, home is in use again. */
const markEmpty = (): PipelineStatement =>
  sql.query(
    'with sealed as (update headrace.headrace_home set turns = $1 where owner = $2 returning 1) select 1 / count(*) from sealed',
    serializeRotation(initialRotation),
    sealedOwner,
  )

/** See `PartitionLogState`. */
const selectCatchingUp = (): PipelineStatement =>
  sql.uncachedQuery("select 1 from headrace.headrace_home where queue is not null and positions::json #>> '{log,isCatchingUp}' = 'true'")

export class SealedOutcomes {
  readonly #source: LocatorSource
  readonly #retentionMs: number
  readonly #partition: Partition | undefined
  /** The sealed homes whose retention period has not passed, oldest first. */
  #homes: readonly (SealedHome & { readonly outcomes: PostgresOutcomes })[]

  /** `source` is the home of the partition. */
  constructor(source: LocatorSource, homes: readonly SealedHome[], retentionMs: number, partition: Partition | undefined) {
    this.#partition = partition
    this.#source = source
    this.#retentionMs = retentionMs
    this.#homes = homes.map((home) => ({ ...home, outcomes: new PostgresOutcomes(home.identity, home.rotation) }))
  }

  get isEmpty(): boolean {
    return this.#homes.length === 0
  }

  #inHome(schema: string, parts: readonly PipelineStatement[]): PipelineStatement[] {
    return parts.map((part) => this.#source.participant.systemSchema.inHome(schema, part))
  }

  /** Loads the fingerprints. Until those of a sealed home are loaded, every lookup queries that home. */
  async load(): Promise<void> {
    const { app, participant, writer, lifetime } = this.#source
    for (const { schema, identity, rotation, outcomes } of this.#homes) {
      const read = locatorReader({
        app,
        identity,
        lifetime,
        participant: { name: participant.name, query: (parts) => participant.query(this.#inHome(schema, parts)) },
        writer: {
          row: { owner: sealedOwner, rotation },
          get hasFailed() {
            return writer.hasFailed
          },
        },
      })
      await outcomes.load(read, () => lifetime.untilClosed(endOfTurn()))
    }
  }

  async find(ids: readonly string[], runQuery: RunQuery): Promise<Map<string, StoredOutcome>> {
    const found = new Map<string, StoredOutcome>()
    for (const { schema, outcomes } of this.#homes)
      for (const [id, outcome] of await outcomes.find(ids, (parts) => runQuery(this.#inHome(schema, parts)))) {
        const other = found.get(id)
        found.set(id, other === undefined ? outcome : { ...other, duplicates: [...(other.duplicates ?? []), outcome] })
      }
    return found
  }

  /** Stops reading the homes whose retention period has passed, and empties them in the background. */
  expire(): void {
    const { openMs } = this.#source.writer
    const expired = this.#homes.filter(({ sealedAtMs }) => openMs - sealedAtMs >= this.#retentionMs).map(({ schema }) => schema)
    if (expired.length === 0) return
    this.#homes = this.#homes.filter(({ schema }) => !expired.includes(schema))
    const emptyAll = async (): Promise<void> => {
      for (const schema of expired)
        await retryUntilClosed(this.#source, `The expired outcomes in the schema ${schema} still take up space`, () => this.#empty(schema))
    }
    // The retries end only when this owner stops. The next owner starts again.
    detach(emptyAll().catch(() => undefined))
  }

  async #isAnyPartitionCatchingUp(): Promise<boolean> {
    const { schema = '', count = 0 } = this.#partition ?? {}
    const schemas = Array.from({ length: count }, (_, index) => schema.replace(/\d+$/, String(index)))
    const results = await this.#source.participant.query(schemas.flatMap((each) => this.#inHome(each, [selectCatchingUp()])))
    return results.some(({ rows }) => rows.length > 0)
  }

  async #empty(schema: string): Promise<void> {
    const { participant, lifetime } = this.#source
    if ((await readSealedHomes(participant, [schema])).length === 0 || (await this.#isAnyPartitionCatchingUp())) return
    const tables = [...outcomeTables.keys()]
    const parts = [...tables.map(lockTableNoWait), markEmpty(), ...tables.map(truncate), sql.write(`delete from headrace.${idPageTable}`)]
    const branch = await participant.begin({ gid: 'home', statementTimeoutMs: truncateMsMax, signal: lifetime.signal })
    try {
      await branch.commitWith(this.#inHome(schema, parts))
    } finally {
      await branch.abort()
    }
  }
}
