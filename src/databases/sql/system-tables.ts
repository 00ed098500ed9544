/**
 * Defines the tables that Headrace creates in a database. They are the same on every SQL engine:
 *
 * - headrace_branch: the commit marker of each branch. A branch writes its own marker. A process that permanently
 *   aborts the branch writes the marker as not committed.
 * - headrace_decision: the commit or abort decision of each transaction whose home is this database. The first process
 *   to insert the row decides.
 * - headrace_epoch: the highest known epoch of each partition. An owner with an older epoch is refused. On MySQL, the
 *   table also has the marks of `nextId` (`mysql/system-tables/id-marks.ts`).
 * - headrace_meta: the version of these tables.
 */
import type { VersionRecord } from '../../connections/migration-steps.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'
import { type BranchEnd, type Decision, gidPattern, type Participant, type PartitionEpoch } from '../participant-contract.ts'

/** The privileges that the app's account needs on each table. `headrace migrate` needs the privilege to create tables. */
export const tablePrivileges = {
  headrace_branch: ['select', 'insert', 'delete'],
  headrace_decision: ['select', 'insert', 'delete'],
  headrace_epoch: ['select', 'insert', 'update'],
  headrace_meta: ['select'],
} as const

export type SystemTable = keyof typeof tablePrivileges
export const systemTableNames = Object.keys(tablePrivileges) as SystemTable[]

export interface SystemColumnTypes {
  /** Returns the type of a short string that is compared byte by byte, and can be used in a key. */
  name(lengthMax: number): string
  readonly text: string
  /** A 64-bit integer. */
  readonly integer: string
  readonly flag: string
  /** The type and default of a column that records when the row was inserted. */
  readonly now: string
  /** The table options that follow the closing parenthesis of CREATE TABLE. */
  readonly options: string
  /** Additional column definitions for `headrace_branch`, the table of commit markers. */
  readonly marker?: string
}

/** Migration step 1, which all engines share. Later steps are in each engine's `tables.ts`. */
export function systemTablesSql({ name, text, integer, flag, now, options, marker = '' }: SystemColumnTypes): string {
  return `create table if not exists headrace_meta (
  name ${name(32)} not null,
  value ${integer} not null,
  primary key (name)
)${options};

-- The commit marker of each transaction branch. The branch writes its own marker.
-- Another session can insert the marker first, as not committed, which permanently prevents the branch from committing.
create table if not exists headrace_branch (
  gid ${name(60)} not null,
  participant ${name(32)} not null,
  committed ${flag} not null,${marker}
  at ${now},
  constraint headrace_branch_key primary key (gid, participant)
)${options};

-- The commit or abort decision of each transaction that spans several databases. The first insert wins.
create table if not exists headrace_decision (
  gid ${name(60)} not null,
  verdict ${name(6)} not null,
  participants ${text} not null,
  decided_at ${integer} not null,
  constraint headrace_decision_key primary key (gid)
)${options};

-- The highest owner epoch seen for each partition. An owner with a lower epoch is rejected.
create table if not exists headrace_epoch (
  deployment ${name(200)} not null,
  part ${integer} not null,
  epoch ${integer} not null,
  constraint headrace_epoch_key primary key (deployment, part)
)${options};
`
}

/** Stores the schema version of Headrace's tables in `headrace_meta`. Used for PostgreSQL and SQLite. */
export const versionInMeta: VersionRecord = {
  table: 'headrace_meta',
  read: "(select value from headrace_meta where name = 'tables')",
  write: (version) =>
    `insert into headrace_meta (name, value) values ('tables', ${version}) on conflict (name) do update set value = excluded.value;`,
}

export function withAppSchema(systemSql: string, schema: string | null | undefined): string {
  return schema === null || schema === undefined
    ? systemSql
    : `${systemSql}\n-- The tables of the app.\n${schema.trim().replace(/;?$/, ';')}\n`
}

/** Throws 'option-invalid'. The check is needed because gids are inserted into statements that cannot take parameters. */
export function checkGid(gid: unknown): asserts gid is string {
  if (typeof gid === 'string' && gidPattern.test(gid)) return
  throw new HeadraceError(
    'option-invalid',
    `${JSON.stringify(String(gid).slice(0, 80))} is not a gid: use 1 to 60 lower-case letters, digits and underscores.`,
  )
}

export function branchEndOf(row: Row | undefined): BranchEnd | null {
  if (row === undefined) return null
  return row['committed'] === true || row['committed'] === 1 ? 'committed' : 'aborted'
}

export type Exchange = Parameters<NonNullable<Participant['exchange']>>[0]

export const decisionColumns = 'gid, verdict, participants, decided_at'

export function decisionOf(row: Row): Decision {
  const names = String(row['participants'])
  return {
    gid: String(row['gid']),
    verdict: row['verdict'] === 'commit' ? 'commit' : 'abort',
    // The first release stored the participant names in PostgreSQL as a plain comma-separated list, and not as a JSON array.
    participants: names.startsWith('[') ? (JSON.parse(names) as string[]) : names.split(',').filter((name) => name !== ''),
    decidedAt: Number(row['decided_at']),
  }
}

/** `highest` is the highest epoch that the database has stored, if known. */
export function epochOutdatedError(database: string, { deployment, partition, epoch }: PartitionEpoch, highest?: number): HeadraceError {
  const seen = highest === undefined ? 'a higher epoch' : `epoch ${highest}`
  return new HeadraceError(
    'epoch-outdated',
    `${database} refuses epoch ${epoch} of partition ${partition} (${deployment}): it has seen ${seen}. Stop this node; the newer owner continues.`,
    { details: { deployment, partition, epoch, ...(highest === undefined ? {} : { highest }) } },
  )
}
