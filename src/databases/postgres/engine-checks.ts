/**
 * Reports a server that responds like PostgreSQL, but on which Headrace's guarantees do not hold or have not been
 * tried. None of these findings prevents a start.
 */
import type { Lookalike } from '../../connections/postgres/lookalikes.ts'
import type { Row } from '../contract.ts'
import type { Finding } from '../participant-contract.ts'

/** A select column that is true if the database has the extension Citus. A query that is sent anyway can carry the column. */
export const hasCitusColumn = "to_regclass('pg_catalog.pg_dist_partition') is not null as has_citus"

const namesMax = 3

/**
 * Lists the tables that have rows on Citus's workers: distributed tables, reference tables (`repmodel` 't'), and tables
 * with a single shard, which have a colocation group. Citus also lists some local tables in this catalog.
 */
const distributedTablesQuery = `select logicalrelid::text as name, count(*) over ()::int as number from pg_catalog.pg_dist_partition
where partmethod <> 'n' or repmodel = 't' or colocationid <> 0 order by 1 limit ${namesMax}`

export interface EngineFacts {
  readonly lookalike: Lookalike | null
  /** The value of `hasCitusColumn`. */
  readonly hasCitus: boolean
}

/** Sends a query only if the database has Citus. */
export async function engineFindings(
  name: string,
  { lookalike, hasCitus }: EngineFacts,
  query: (text: string) => Promise<readonly Row[]>,
): Promise<Finding[]> {
  if (lookalike !== null) {
    const message = `PostgreSQL '${name}' is ${lookalike}, which Headrace does not support. Headrace has not been tried on ${lookalike}, so its guarantees may not hold.`
    return [{ name: 'engine', level: 'warning', message, remedy: 'Use PostgreSQL.' }]
  }
  const tables = hasCitus ? await query(distributedTablesQuery) : []
  if (tables[0] === undefined) return []
  const more = Number(tables[0]['number']) - tables.length
  const names = `${tables.map((table) => table['name']).join(', ')}${more > 0 ? ` and ${more} more` : ''}`
  return [
    {
      name: 'engine',
      level: 'error',
      allowsStart: true,
      message: `PostgreSQL '${name}' has distributed or reference tables of Citus: ${names}. A command that writes to such a table can be applied twice after a crash, because Citus may commit on a worker separately from the command's outcome. Citus also refuses to prepare such a write for a transaction with other databases.`,
      remedy: "Make each table local with select undistribute_table('…'), or give the app a database without such tables.",
    },
  ]
}
