/**
 * Stores the commit or abort decisions of global transactions in a SQLite file. The file is either an app's home or a
 * file that a coordinator uses.
 */
import type { StatementSync } from 'node:sqlite'
import type { Row } from '../../contract.ts'
import type { Decision } from '../../participant-contract.ts'
import { decisionOf } from '../../sql/system-tables.ts'

/** The prepared statements of one connection. Each SQL text is prepared only once. */
export interface Statements {
  statement(text: string): StatementSync
}

export class DecisionTable {
  readonly #statements: Statements
  readonly #table: string

  constructor(statements: Statements, table = 'headrace_decision') {
    this.#statements = statements
    this.#table = table
  }

  /** The caller must have checked, in the same transaction, that no decision exists for this gid. */
  insert({ gid, verdict, participants, decidedAt }: Decision): void {
    this.#statements
      .statement(`insert into ${this.#table} (gid, verdict, participants, decided_at) values (?, ?, ?, ?)`)
      .run(gid, verdict, JSON.stringify(participants), decidedAt)
  }

  find(gid: string): Decision | null {
    const row = this.#statements.statement(`select * from ${this.#table} where gid = ?`).get(gid) as Row | undefined
    return row === undefined ? null : decisionOf(row)
  }

  /** Returns the decisions whose gid starts with `prefix`, oldest first. */
  list(prefix: string, limit: number): Decision[] {
    // A range condition lets SQLite use the primary key. '~' sorts after every character that a gid can contain.
    const rows = this.#statements
      .statement(`select * from ${this.#table} where gid >= ? and gid < ? || '~' order by decided_at, gid limit ?`)
      .all(prefix, prefix, limit) as Row[]
    return rows.map(decisionOf)
  }

  forget(gids: readonly string[]): void {
    this.#statements.statement(`delete from ${this.#table} where gid in (select value from json_each(?))`).run(JSON.stringify(gids))
  }
}
