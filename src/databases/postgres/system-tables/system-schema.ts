/**
 * Tracks which schema contains Headrace's own tables in one database (see `connections/postgres/schema.ts`).
 *
 * Statements are written for the default schema, as in `from headrace.headrace_home`. The actual schema is substituted
 * before a statement is sent. No statement on these tables is sent while the tables are missing, exist in two schemas,
 * or may have rows hidden by row-level security. If a table goes missing later, the schema is resolved again, because
 * the tables may have been moved.
 *
 * The values in these tables are ASCII or JSON. Characters that the database's encoding lacks are escaped before
 * sending (`connections/postgres/server-encoding.ts`).
 */
import type { PostgresConnection } from '../../../connections/postgres/connection.ts'
import { completeEncoding, encodingOf } from '../../../connections/postgres/server-encoding.ts'
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import {
  hasTables,
  nameLiteral,
  refuseRowSecurity,
  rowSecuritySql,
  type TableLocation,
  locationOf,
  locationSql,
} from '../../../connections/postgres/schema.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Row } from '../../contract.ts'
import { allPrivileges, systemTablesPlacement } from './tables.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

/** The leading space prevents a match inside the name of a prepared transaction. */
const defaultPrefix = ' headrace.headrace_'

/** Makes a statement use the tables of the home in another schema than the connection's own. */
export const inHomeSchema = (schema: string, part: PipelineStatement): PipelineStatement => ({
  ...part,
  text: part.text.replaceAll(defaultPrefix, () => ` ${quoteIdentifier(schema)}.headrace_`),
})

/** Whether the account can access the existing tables, and which layout they have. */
export interface SchemaAccess {
  /** The GRANT statement that the account needs in order to use the schema, or null if it has that privilege. */
  readonly usage: string | null
  /** The tables whose rows may be hidden by row-level security, separated by commas, or null. See `rowSecuritySql`. */
  readonly hidden: string | null
  readonly isFirstLayout: boolean
}

function accessSql(schema: string): string {
  const name = nameLiteral(schema)
  const has = (table: string): string => hasTables({ ...systemTablesPlacement, table }, name)
  return `select case when not has_schema_privilege(${name}, 'usage') then format('GRANT USAGE ON SCHEMA %I TO %I;', ${name}, current_user) end as usage,
  ${has('headrace_partition')} and not ${has('headrace_epoch')} as "isFirstLayout", ${rowSecuritySql(schema, allPrivileges)} as hidden`
}

/** `problem` is a sentence without its subject, and must be appended to the name of the database. */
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
  /** The name of the app that the tables should belong to, if known. */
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

  /** The schema as set by the `headraceSchema` option, or by a move of the tables. */
  get configuredName(): string | undefined {
    return this.#configuredName
  }

  /** The schema in which the tables were last found. */
  get schema(): string {
    return this.#schema
  }

  /** If false, call `resolve` before sending the next statement. */
  get isResolved(): boolean {
    return this.#isResolved
  }

  /** Call this after the tables were created, or moved to the schema `named`. */
  invalidate(named = this.#configuredName): void {
    this.#configuredName = named
    this.#isResolved = false
  }

  /** Ignores the cached location. Throws 'tables-outdated' if the tables exist in two schemas. */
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

  /**
   * Locates the tables and checks access to them. A problem with the tables is stored and thrown later by `qualifySql`,
   * so that statements that do not use the tables still run. Concurrent callers do not share one query, because another
   * caller's connection may be unresponsive.
   */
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
      const remedy = partitionSchemaPattern.test(schema) ? partitionAccessRemedy : usage
      if (usage !== null) throw new HeadraceError('engine-refused', `${database} ${usageProblem(schema)} ${remedy}`, { details })
      refuseRowSecurity(database, hidden)
      this.#encoding = await encodingOf(connection, this.#deadlineMs)
      this.#schema = schema
      this.#prefix = schema === 'headrace' ? defaultPrefix : ` ${quoteIdentifier(schema)}.headrace_`
      this.isFirstLayout = isFirstLayout
      this.#refusal = null
      this.#isResolved = this.#wasResolved = true
    } catch (error) {
      // An error with a `cause` came from the server, and says nothing about whether the tables are usable.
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

  /** Like `inHomeSchema`, for a statement whose values may contain characters that the database's encoding lacks. */
  inHome(schema: string, part: PipelineStatement): PipelineStatement {
    return inHomeSchema(schema, { ...part, values: this.#encodeValues(part) })
  }

  #encodeValues({ text, values }: PipelineStatement): PipelineStatement['values'] {
    if (this.#encoding.isComplete) return values
    const backslashAt = (index: number): string => (text.includes(`$${index + 1}::text[]`) ? '\\\\' : '\\')
    return values.map((value, index) => (typeof value === 'string' ? this.#encoding.encodeJson(value, backslashAt(index)) : value))
  }

  /** If a table has disappeared, the error becomes 'engine-unavailable', so that no command is blamed for the failure. */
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

/** Matches the schema of a partition's home (`home/postgres/partition-layout.ts`). */
const partitionSchemaPattern = /_g\d+_p\d+$/

export const partitionAccessRemedy =
  "Run headrace migrate with the account that owns the tables. Each partition then gets the privileges that are granted on Headrace's other tables."

const refusalCodes: ReadonlySet<string> = new Set(['tables-missing', 'tables-outdated', 'engine-refused'])

const unavailableError = (error: HeadraceError): HeadraceError =>
  new HeadraceError('engine-unavailable', error.message, { details: { ...error.details }, cause: error })
