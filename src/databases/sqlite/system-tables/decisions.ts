/** Decisions of global transactions whose home is a SQLite file: the home of an app, or a file of a coordinator. */
import type { StatementSyncInstance } from '@photostructure/sqlite'
import type { Row } from '../../contract.ts'
import type { Decision } from '../../participant-contract.ts'
import { decisionOf } from '../../sql/system-tables.ts'

/** Statements of one connection, prepared once per text. */
export interface Statements {
  run(text: string): StatementSyncInstance
}

export class DecisionTable {
  readonly #statements: Statements
  readonly #table: string

  constructor(statements: Statements, table = 'headrace_decision') {
    this.#statements = statements
    this.#table = table
  }

  /** The caller has looked that there is none, in the same transaction. */
  insert({ gid, verdict, participants, decidedAt }: Decision): void {
    this.#statements
      .run(`insert into ${this.#table} (gid, verdict, participants, decided_at) values (?, ?, ?, ?)`)
      .run(gid, verdict, JSON.stringify(participants), decidedAt)
  }

  find(gid: string): Decision | null {
    const row = this.#statements.run(`select * from ${this.#table} where gid = ?`).get(gid) as Row | undefined
    return row === undefined ? null : decisionOf(row)
  }

  /** Under gids that start with `prefix`, oldest first. */
  list(prefix: string, limit: number): Decision[] {
    // The range is read from the primary key; '~' comes after all that a gid is made of.
    const rows = this.#statements
      .run(`select * from ${this.#table} where gid >= ? and gid < ? || '~' order by decided_at, gid limit ?`)
      .all(prefix, prefix, limit) as Row[]
    return rows.map(decisionOf)
  }

  forget(gids: readonly string[]): void {
    this.#statements.run(`delete from ${this.#table} where gid in (select value from json_each(?))`).run(JSON.stringify(gids))
  }
}
