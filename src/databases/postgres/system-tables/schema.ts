/**
 * Where Headrace's own tables are in one database (`connections/postgres/schema.ts`).
 *
 * Statements are written for the default, as in `from headrace.headrace_home`, and get the
 * schema that was found on their way out. None is sent while the tables cannot be trusted:
 * they are missing, there twice, or row-level security may hide their rows. When a table
 * is missed later, they are looked for again: they may have been moved.
 *
 * Their values are ASCII or JSON, and characters that the database lacks are escaped on the way out (`connections/postgres/encoding.ts`).
 */
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import { completeEncoding, encodingOf } from '../../../connections/postgres/encoding.ts'
import type { Part } from '../../../connections/postgres/pipeline.ts'
import {
  hasTables,
  nameText,
  quoted,
  refuseRowSecurity,
  rowSecuritySql,
  type Where,
  whereOf,
  whereSql,
} from '../../../connections/postgres/schema.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import { allRights, ownPlace } from './tables.ts'

/** The space keeps it from matching in the name of a prepared branch. */
const written = ' headrace.headrace_'

/** What the catalogs tell of tables that are made. */
export interface Access {
  /** The GRANT that the account lacks to use the schema. */
  readonly usage: string | null
  /** As `rowSecuritySql` gives them. */
  readonly hidden: string | null
  readonly isFirstLayout: boolean
}

function accessSql(schema: string): string {
  const name = nameText(schema)
  const has = (table: string): string => hasTables({ ...ownPlace, table }, name)
  return `select case when not has_schema_privilege(${name}, 'usage') then format('GRANT USAGE ON SCHEMA %I TO %I;', ${name}, current_user) end as usage,
  ${has('headrace_partition')} and not ${has('headrace_epoch')} as "isFirstLayout", ${rowSecuritySql(schema, allRights)} as hidden`
}

/** For tables that are not made. The problem follows the name of the database. */
export function missingWords({ schema, byPath }: Where): { readonly problem: string; readonly remedy: string } {
  if (byPath.length === 0)
    return {
      problem: "lacks Headrace's tables: headrace_meta, headrace_branch and others.",
      remedy: 'Run headrace migrate with an account that may create tables.',
    }
  return {
    problem: `has Headrace's tables in ${byPath.join(' and ')}, but not in the schema ${schema}, which headraceSchema specifies.`,
    remedy: `Stop the nodes and run headrace migrate --schema ${schema}, which moves them, or leave the option out. If the tables belong to another app, run headrace migrate.`,
  }
}

const isMissing = (error: unknown): error is HeadraceError => HeadraceError.is(error) && error.code === 'tables-missing'

export class OwnSchema {
  /** Whose tables they are to be, where that is known. */
  readonly app: string | undefined
  readonly #name: string
  readonly #deadlineMs: number
  #named: string | undefined
  #schema = 'headrace'
  #prefix = written
  #encoding = completeEncoding
  #refusal: HeadraceError | null = null
  #isKnown = false
  #wasKnown = false
  isFirstLayout = false

  constructor(name: string, named: string | undefined, deadlineMs: number, app?: string) {
    this.app = app
    this.#name = name
    this.#named = named
    this.#deadlineMs = deadlineMs
  }

  /** By the option, or by a move. */
  get named(): string | undefined {
    return this.#named
  }

  /** As it was found last. */
  get schema(): string {
    return this.#schema
  }

  /** False: `find` comes before the next statement. */
  get isKnown(): boolean {
    return this.#isKnown
  }

  /** The tables were made, or moved to `named`. */
  changed(named = this.#named): void {
    this.#named = named
    this.#isKnown = false
  }

  /** As it is now. Throws 'tables-outdated' for tables that are there twice. */
  async where(connection: PostgresConnection): Promise<Where> {
    const named = this.#named
    return whereOf(ownPlace, named, `PostgreSQL '${this.#name}'`, await this.#row(connection, whereSql(ownPlace, named)))
  }

  async access(connection: PostgresConnection, schema: string): Promise<Access> {
    return (await this.#row(connection, accessSql(schema))) as unknown as Access
  }

  /** What is wrong with the tables is thrown by `text`, so that statements which need none go on. Each caller asks for itself: the connection of another may be silent. */
  async find(connection: PostgresConnection): Promise<void> {
    const database = `PostgreSQL '${this.#name}'`
    const details = { database: this.#name }
    try {
      const where = await this.where(connection)
      if (!where.isMade) {
        const { problem, remedy } = missingWords(where)
        throw new HeadraceError('tables-missing', `${database} ${problem} ${remedy}`, { details })
      }
      const { schema } = where
      const { usage, hidden, isFirstLayout } = await this.access(connection, schema)
      if (usage !== null) throw new HeadraceError('engine-refused', `${database} ${usageProblem(schema)} ${usage}`, { details })
      refuseRowSecurity(database, hidden)
      this.#encoding = await encodingOf(connection, this.#deadlineMs)
      this.#schema = schema
      this.#prefix = schema === 'headrace' ? written : ` ${quoted(schema)}.headrace_`
      this.isFirstLayout = isFirstLayout
      this.#refusal = null
      this.#isKnown = this.#wasKnown = true
    } catch (error) {
      // With a cause it is the server's, and tells nothing of the tables.
      if (!HeadraceError.is(error) || error.cause !== undefined || !refusals.has(error.code)) throw error
      this.#refusal = this.#wasKnown ? away(error) : error
      this.#isKnown = false
    }
  }

  text(text: string): string {
    if (this.#refusal !== null && text.includes(written)) throw this.#refusal
    return this.#prefix === written ? text : text.replaceAll(written, () => this.#prefix)
  }

  placed(parts: readonly Part[]): readonly Part[] {
    if (this.#prefix === written && this.#refusal === null && this.#encoding.isComplete) return parts
    return parts.map((part) => (part.text.includes(written) ? { ...part, text: this.text(part.text), values: this.#storable(part) } : part))
  }

  #storable({ text, values }: Part): Part['values'] {
    if (this.#encoding.isComplete) return values
    const backslashAt = (index: number): string => (text.includes(`$${index + 1}::text[]`) ? '\\\\' : '\\')
    return values.map((value, index) => (typeof value === 'string' ? this.#encoding.json(value, backslashAt(index)) : value))
  }

  /** For the error of a statement on these tables. A table that has gone is the fault of no command. */
  judged(error: unknown): unknown {
    if (!isMissing(error) || !this.#wasKnown) return error
    this.#isKnown = false
    return away(error)
  }

  async #row(connection: PostgresConnection, text: string): Promise<Row | undefined> {
    return (await connection.query(text, [], 'call', this.#deadlineMs)).rows[0]
  }
}

export const usageProblem = (schema: string): string =>
  `does not allow its user to use the schema ${schema}, which contains Headrace's tables.`

const refusals: ReadonlySet<string> = new Set(['tables-missing', 'tables-outdated', 'engine-refused'])

const away = (error: HeadraceError): HeadraceError =>
  new HeadraceError('engine-unavailable', error.message, { details: { ...error.details }, cause: error })
