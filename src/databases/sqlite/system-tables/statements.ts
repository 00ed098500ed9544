/**
 * The SQL statements for Headrace's tables in a SQLite file that a coordinator uses: branch markers, decisions and
 * epochs.
 *
 * This module also prevents a coordinator and an app from sharing a file. In an app's file, home decides what commits.
 * Writes that bypass home would invalidate home's redo, and replaying the redo could erase a coordinator's decision.
 */
import type { DatabaseSync, StatementSync } from 'node:sqlite'
import type { Row } from '../../contract.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BranchEnd, Decision, PartitionEpoch } from '../../participant-contract.ts'
import { branchEndOf, epochOutdatedError } from '../../sql/system-tables.ts'
import { DecisionTable, type Statements } from './decision-table.ts'

/** The cache needs no size limit, because there are only a few texts. */
class StatementCache implements Statements {
  readonly #database: DatabaseSync
  readonly #statements = new Map<string, StatementSync>()

  constructor(database: DatabaseSync) {
    this.#database = database
  }

  statement(text: string): StatementSync {
    const cached = this.#statements.get(text)
    if (cached !== undefined) return cached
    const statement = this.#database.prepare(text)
    this.#statements.set(text, statement)
    return statement
  }
}

/** Methods that write must be called inside a transaction. */
export class SystemTableStatements {
  readonly #name: string
  readonly #statements: StatementCache
  readonly #decisions: DecisionTable

  /** `name` is the participant whose branch markers this object reads and writes. */
  constructor(name: string, database: DatabaseSync) {
    this.#name = name
    this.#statements = new StatementCache(database)
    this.#decisions = new DecisionTable(this.#statements)
  }

  marker(gid: string): BranchEnd | null {
    const select = this.#statements.statement('select committed from headrace_branch where gid = ? and participant = ?')
    return branchEndOf(select.get(gid, this.#name) as Row | undefined)
  }

  /** Throws 'gid-taken' if the marker already exists. */
  mark(gid: string, end: BranchEnd): void {
    const { changes } = this.#statements
      .statement('insert into headrace_branch (gid, participant, committed, at) values (?, ?, ?, unixepoch()) on conflict do nothing')
      .run(gid, this.#name, end === 'committed' ? 1 : 0)
    if (Number(changes) !== 1) throw this.#gidTakenError(gid, 'marker')
  }

  decision(gid: string): Decision | null {
    return this.#decisions.find(gid)
  }

  decisions(prefix: string, limit: number): Decision[] {
    return this.#decisions.list(prefix, limit)
  }

  /** Throws 'gid-taken' if the transaction already has a decision. */
  decide(decision: Decision): void {
    if (this.#decisions.find(decision.gid) !== null) throw this.#gidTakenError(decision.gid, 'decision')
    this.#decisions.insert(decision)
  }

  forget(gids: readonly string[]): void {
    this.#decisions.forget(gids)
    this.#statements
      .statement('delete from headrace_branch where participant = ? and gid in (select value from json_each(?))')
      .run(this.#name, JSON.stringify(gids))
  }

  /** If any stored epoch is higher than requested, throws 'epoch-outdated' and changes nothing. */
  raiseEpochs(epochs: readonly PartitionEpoch[]): void {
    const find = this.#statements.statement('select epoch from headrace_epoch where deployment = ? and part = ?')
    for (const requested of epochs) {
      const row = find.get(requested.deployment, requested.partition) as { readonly epoch: number } | undefined
      if (row !== undefined && row.epoch > requested.epoch) throw epochOutdatedError(`SQLite '${this.#name}'`, requested, row.epoch)
    }
    const raise = this.#statements.statement(
      'insert into headrace_epoch (deployment, part, epoch) values (?, ?, ?) on conflict do update set epoch = excluded.epoch where headrace_epoch.epoch < excluded.epoch',
    )
    for (const { deployment, partition, epoch } of epochs) raise.run(deployment, partition, epoch)
  }

  #gidTakenError(gid: string, what: string): HeadraceError {
    return new HeadraceError(
      'gid-taken',
      `The ${what} of '${gid}' already exists in SQLite '${this.#name}', so none of the transaction's changes are stored.`,
      {
        details: { database: this.#name, gid },
      },
    )
  }
}

const hasTable = (database: DatabaseSync, table: string): boolean =>
  database.prepare("select 1 from sqlite_master where type = 'table' and name = ?").get(table) !== undefined

/** Throws 'database-claimed' if the file belongs to an app. */
export function refuseAppFile(name: string, path: string, database: DatabaseSync): void {
  // An app that uses the journal of version 0.1.0 records in headrace_partition that a SQLite file belongs to it.
  const hasJournal = hasTable(database, 'headrace_partition') && database.prepare('select 1 from headrace_partition').get() !== undefined
  if (!hasJournal && !hasTable(database, 'headrace_home')) return
  throw new HeadraceError(
    'database-claimed',
    `SQLite '${name}' (${path}) belongs to an app, whose home decides batches in this file and redoes them after a crash. Give the coordinator a file of its own. If the app has been removed permanently, drop the headrace_… tables in the file.`,
    { details: { database: name } },
  )
}

/** Throws 'database-claimed' if a coordinator uses the file for its transactions. */
export function refuseCoordinatorFile(name: string, path: string, database: DatabaseSync): void {
  if (!hasTable(database, 'headrace_branch')) return
  throw new HeadraceError(
    'database-claimed',
    `SQLite '${name}' (${path}) is used by a coordinator, which decides transactions in it. An app cannot share its file. Give the app a file of its own. If no coordinator uses the file any more, drop the tables headrace_branch, headrace_decision, headrace_epoch and headrace_meta.`,
    { details: { database: name } },
  )
}
