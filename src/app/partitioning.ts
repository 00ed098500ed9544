/** Validates the options `partitions` and `partitionBy` of an app, and the features that the app combines with them. */
import type { LogEngine } from '../components/log/contract.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import { serverDatabaseOf } from '../databases/server-database.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { checkInteger } from '../std/options/bounds.ts'
import type { AnyCommand } from './command.ts'
import type { AnyQuery } from './query.ts'
import { partitionsMax } from './routing.ts'

interface Definition {
  readonly commands: ReadonlyMap<string, AnyCommand>
  readonly queries: ReadonlyMap<string, AnyQuery>
  readonly partitions?: number | undefined
  readonly databases: readonly DatabaseHandle[]
  readonly queue: { readonly engine: string } | null
  readonly log?: LogEngine | null | undefined
}

/** Returns the handles of the app's shards, in order, or undefined if the app has no shards. */
export const shardsOf = (databases: readonly DatabaseHandle[]): readonly ParticipantHandle[] | undefined =>
  databases.map((handle) => (handle as ParticipantHandle).shards).find((shards) => shards !== undefined)

/** Returns true if all partitions use the same tables, because the app's database is one PostgreSQL database. */
export const sharesTables = (databases: readonly DatabaseHandle[]): boolean =>
  databases.some(({ engine }) => engine === 'postgres') && shardsOf(databases) === undefined

/** Throws 'option-invalid' if no command has `partitionBy`. Even `partitions: 1` is refused, because it may be meant for the queue. */
export function requirePartitionBy(commands: Definition['commands']): void {
  if (commands.values().some(({ options }) => options.partitionBy !== undefined)) return
  throw new HeadraceError(
    'option-invalid',
    'partitions needs partitionBy, which selects the partition of each command. Add partitionBy, or remove partitions. To set the number of partitions of the command queue, use queuePartitions.',
    { details: { option: 'partitions' } },
  )
}

/** Throws 'option-invalid'. */
export function partitionCountOf(partitions: number | undefined, databases: readonly DatabaseHandle[]): number {
  if (partitions !== undefined) checkInteger('partitions', partitions, 1, partitionsMax)
  const count = shardsOf(databases)?.length ?? partitions ?? 1
  if (count === (partitions ?? count)) return count
  throw new HeadraceError(
    'option-invalid',
    `partitions is ${partitions}, but the app's database has ${count} urls. Each shard is one partition, so leave partitions out.`,
  )
}

/** Throws 'app-invalid' unless the app can run in partitions. */
export function checkPartitionable({ commands, queries, databases, queue, log = null, partitions = 1 }: Definition): void {
  const refuse = (message: string): never => {
    throw new HeadraceError('app-invalid', message)
  }
  if (new Set(databases.map(serverDatabaseOf)).size > 1)
    refuse(
      `Partitions cannot be combined with several databases (${databases.map(({ name }) => name).join(', ')}). Put the tables into one database, or run the app without partitions.`,
    )
  const other = databases.find(({ engine }) => engine !== 'postgres' && engine !== 'sqlite')
  if (other !== undefined)
    refuse(`Partitions need PostgreSQL or SQLite, but '${other.name}' is ${other.engine}. Run the app without partitions.`)
  // Every partition reads all messages, which is possible only if the partition stores its own positions.
  const source = queue ?? (log?.capabilities.positions === false ? log : null)
  if (source !== null)
    refuse(
      `Partitions can read commands from Kafka, but not from ${source.engine}. Remove queue and --queue. Events can go to events.queue.`,
    )
  const remedy = "Add partitionBy: 'tenant', or the name of a field of its input. partitionBy of the app sets the default."
  for (const { name, options } of commands.values())
    if (options.partitionBy === undefined) refuse(`The app has partitions, but command '${name}' has no partitionBy. ${remedy}`)
  for (const { name, options } of commands.values()) {
    const rate = options.performOptions?.rate
    if (rate !== undefined && Math.floor(rate.calls / partitions) * 60 < rate.seconds)
      refuse(
        `performOptions.rate of command '${name}' must give each of the ${partitions} partitions at least one call in its period, and one per minute.`,
      )
  }
  if (sharesTables(databases)) return
  for (const { name, definition } of queries.values())
    if (definition.partitionBy === undefined)
      refuse(`Each partition has its own database, but query '${name}' has no partitionBy that selects one. ${remedy}`)
}

/** Returns the `partitionBy` of each command. The app must have passed `checkPartitionable`. */
export const routingRulesOf = ({ commands }: Definition): Record<string, string> =>
  Object.fromEntries([...commands.values()].map(({ name, options }) => [name, options.partitionBy as string]))
