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
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import {
  hasTables,
  nameLiteral,
  quoteIdentifier,
  refuseRowSecurity,
  rowSecuritySql,
  type TableLocation,
  locationOf,
  locationSql,
} from '../../../connections/postgres/schema.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import { allPrivileges, systemTablesPlacement } from './tables.ts'

/** The space keeps it from matching in the name of a prepared branch. */
const defaultPrefix = ' headrace.headrace_'

/** What the catalogs tell of tables that are made. */
export interface SchemaAccess {
  /** The GRANT that the account lacks to use the schema. */
  readonly usage: string | null
  /** As `rowSecuritySql` gives them. */
  readonly hidden: string | null
  readonly isFirstLayout: boolean
}

function accessSql(schema: string): string {
  const name = nameLiteral(schema)
  const has = (table: string): string => hasTables({ ...systemTablesPlacement, table }, name)
  return `select case when not has_schema_privilege(${name}, 'usage') then format('GRANT USAGE ON SCHEMA %I TO %I;', ${name}, current_user) end as usage,
  ${has('headrace_partition')} and not ${has('headrace_epoch')} as "isFirstLayout", ${rowSecuritySql(schema, allPrivileges)} as hidden`
}

/** For tables that are not made. The problem follows the name of the database. */
export function describeMissingTables({ schema, byPath }: TableLocation): { readonly problem: string; readonly remedy: string } {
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

export class SystemSchema {
  /** Whose tables they are to be, where that is known. */
  readonly app: string | undefined
  readonly #name: string
  readonly #deadlineMs: number
  #configuredName: string | undefined
  #schema = 'headrace'
  #prefix = defaultPrefix
  #encoding = completeEncoding
  #refusal: HeadraceError | null = null
  #isResolved = false
  #wasResolved = false
  isFirstLayout = false

  constructor(name: string, named: string | undefined, deadlineMs: number, app?: string) {
    this.app = app
    this.#name = name
    this.#configuredName = named
    this.#deadlineMs = deadlineMs
  }

  /** By the option, or by a move. */
  get configuredName(): string | undefined {
    return this.#configuredName
  }

  /** As it was found last. */
  get schema(): string {
    return this.#schema
  }

  /** False: `resolve` comes before the next statement. */
  get isResolved(): boolean {
    return this.#isResolved
  }

  /** The tables were made, or moved to `named`. */
  invalidate(named = this.#configuredName): void {
    this.#configuredName = named
    this.#isResolved = false
  }

  /** As it is now. Throws 'tables-outdated' for tables that are there twice. */
  async locate(connection: PostgresConnection): Promise<TableLocation> {
    const named = this.#configuredName
    return locationOf(
      systemTablesPlacement,
      named,
      `PostgreSQL '${this.#name}'`,
      await this.#queryRow(connection, locationSql(systemTablesPlacement, named)),
    )
  }

  async readAccess(connection: PostgresConnection, schema: string): Promise<SchemaAccess> {
    return (await this.#queryRow(connection, accessSql(schema))) as unknown as SchemaAccess
  }

  /** What is wrong with the tables is thrown by `text`, so that statements which need none go on. Each caller asks for itself: the connection of another may be silent. */
  async resolve(connection: PostgresConnection): Promise<void> {
    const database = `PostgreSQL '${this.#name}'`
    const details = { database: this.#name }
    try {
      const location = await this.locate(connection)
      if (!location.isMade) {
        const { problem, remedy } = describeMissingTables(location)
        throw new HeadraceError('tables-missing', `${database} ${problem} ${remedy}`, { details })
      }
      const { schema } = location
      const { usage, hidden, isFirstLayout } = await this.readAccess(connection, schema)
      if (usage !== null) throw new HeadraceError('engine-refused', `${database} ${usageProblem(schema)} ${usage}`, { details })
      refuseRowSecurity(database, hidden)
      this.#encoding = await encodingOf(connection, this.#deadlineMs)
      this.#schema = schema
      this.#prefix = schema === 'headrace' ? defaultPrefix : ` ${quoteIdentifier(schema)}.headrace_`
      this.isFirstLayout = isFirstLayout
      this.#refusal = null
      this.#isResolved = this.#wasResolved = true
    } catch (error) {
      // With a cause it is the server's, and tells nothing of the tables.
      if (!HeadraceError.is(error) || error.cause !== undefined || !refusalCodes.has(error.code)) throw error
      this.#refusal = this.#wasResolved ? unavailableError(error) : error
      this.#isResolved = false
    }
  }

  qualifySql(text: string): string {
    if (this.#refusal !== null && text.includes(defaultPrefix)) throw this.#refusal
    return this.#prefix === defaultPrefix ? text : text.replaceAll(defaultPrefix, () => this.#prefix)
  }

  qualifyParts(parts: readonly PipelineStatement[]): readonly PipelineStatement[] {
    if (this.#prefix === defaultPrefix && this.#refusal === null && this.#encoding.isComplete) return parts
    return parts.map((part) =>
      part.text.includes(defaultPrefix) ? { ...part, text: this.qualifySql(part.text), values: this.#encodeValues(part) } : part,
    )
  }

  #encodeValues({ text, values }: PipelineStatement): PipelineStatement['values'] {
    if (this.#encoding.isComplete) return values
    const backslashAt = (index: number): string => (text.includes(`$${index + 1}::text[]`) ? '\\\\' : '\\')
    return values.map((value, index) => (typeof value === 'string' ? this.#encoding.encodeJson(value, backslashAt(index)) : value))
  }

  /** For the error of a statement on these tables. A table that has gone is the fault of no command. */
  mapError(error: unknown): unknown {
    if (!isMissing(error) || !this.#wasResolved) return error
    this.#isResolved = false
    return unavailableError(error)
  }

  async #queryRow(connection: PostgresConnection, text: string): Promise<Row | undefined> {
    return (await connection.query(text, [], 'call', this.#deadlineMs)).rows[0]
  }
}

export const usageProblem = (schema: string): string =>
  `does not allow its user to use the schema ${schema}, which contains Headrace's tables.`

const refusalCodes: ReadonlySet<string> = new Set(['tables-missing', 'tables-outdated', 'engine-refused'])

const unavailableError = (error: HeadraceError): HeadraceError =>
  new HeadraceError('engine-unavailable', error.message, { details: { ...error.details }, cause: error })
