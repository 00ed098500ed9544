/**
 * The tables that Headrace keeps in a database, the same on every SQL engine:
 *
 * - headrace_branch: the marker of a branch. The branch writes it itself; whoever
 *   refuses the branch for good writes it as not committed.
 * - headrace_decision: the decision about a transaction whose home is here.
 *   Whoever inserts it first decides.
 * - headrace_epoch: the highest epoch seen of each partition. An older owner is
 *   refused.
 * - headrace_meta: the version of these tables.
 */
import type { VersionRecord } from '../../connections/migration-steps.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Row } from '../contract.ts'
import { type BranchEnd, type Decision, gidPattern, type Participant, type PartitionEpoch } from '../participant-contract.ts'

/** What the account of the app needs on each table; `headrace migrate` needs the right to create tables. */
export const tablePrivileges = {
  headrace_branch: ['select', 'insert', 'delete'],
  headrace_decision: ['select', 'insert', 'delete'],
  headrace_epoch: ['select', 'insert', 'update'],
  headrace_meta: ['select'],
} as const

export type SystemTable = keyof typeof tablePrivileges
export const systemTableNames = Object.keys(tablePrivileges) as SystemTable[]

/** How an engine writes the types of these tables. */
export interface SystemColumnTypes {
  /** A short text that is compared byte by byte, and may be a key. */
  name(lengthMax: number): string
  readonly text: string
  /** A whole number of 64 bits. */
  readonly integer: string
  readonly flag: string
  /** The time of the insert. */
  readonly now: string
  /** What follows the bracket of a table. */
  readonly options: string
  /** More columns of the marker. */
  readonly marker?: string
}

/** Step 1 on every engine (`connections/migration-steps.ts`). Further steps are in `tables.ts` of each. */
export function systemTablesSql({ name, text, integer, flag, now, options, marker = '' }: SystemColumnTypes): string {
  return `create table if not exists headrace_meta (
  name ${name(32)} not null,
  value ${integer} not null,
  primary key (name)
)${options};

-- The marker of a branch: written by the branch itself, or as not committed by whoever refuses it for good.
create table if not exists headrace_branch (
  gid ${name(60)} not null,
  participant ${name(32)} not null,
  committed ${flag} not null,${marker}
  at ${now},
  constraint headrace_branch_key primary key (gid, participant)
)${options};

-- The decision about a transaction over several databases: whoever inserts it first decides.
create table if not exists headrace_decision (
  gid ${name(60)} not null,
  verdict ${name(6)} not null,
  participants ${text} not null,
  decided_at ${integer} not null,
  constraint headrace_decision_key primary key (gid)
)${options};

-- The highest epoch seen of each partition: an older owner is refused.
create table if not exists headrace_epoch (
  deployment ${name(200)} not null,
  part ${integer} not null,
  epoch ${integer} not null,
  constraint headrace_epoch_key primary key (deployment, part)
)${options};
`
}

/** Where PostgreSQL and SQLite keep the version. */
export const versionInMeta: VersionRecord = {
  table: 'headrace_meta',
  read: "(select value from headrace_meta where name = 'tables')",
  write: (version) =>
    `insert into headrace_meta (name, value) values ('tables', ${version}) on conflict (name) do update set value = excluded.value;`,
}

/** The schema of the app as it follows Headrace's own tables. */
export function withAppSchema(systemSql: string, schema: string | null | undefined): string {
  return schema === null || schema === undefined
    ? systemSql
    : `${systemSql}\n-- The tables of the app.\n${schema.trim().replace(/;?$/, ';')}\n`
}

/** Throws 'option-invalid': a gid is pasted into statements that take no parameters. */
export function checkGid(gid: unknown): asserts gid is string {
  if (typeof gid === 'string' && gidPattern.test(gid)) return
  throw new HeadraceError(
    'option-invalid',
    `${JSON.stringify(String(gid).slice(0, 80))} is not a gid: use 1 to 60 lower-case letters, digits and underscores.`,
  )
}

/** What a marker says; null when there is none. */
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
    // The first layout in PostgreSQL has commas between the names, and nothing around them.
    participants: names.startsWith('[') ? (JSON.parse(names) as string[]) : names.split(',').filter((name) => name !== ''),
    decidedAt: Number(row['decided_at']),
  }
}

/** `highest`: what the database has seen, if it is known. */
export function epochOutdatedError(database: string, { deployment, partition, epoch }: PartitionEpoch, highest?: number): HeadraceError {
  const seen = highest === undefined ? 'a higher epoch' : `epoch ${highest}`
  return new HeadraceError(
    'epoch-outdated',
    `${database} refuses epoch ${epoch} of partition ${partition} (${deployment}): it has seen ${seen}. Stop this node; the newer owner continues.`,
    { details: { deployment, partition, epoch, ...(highest === undefined ? {} : { highest }) } },
  )
}
