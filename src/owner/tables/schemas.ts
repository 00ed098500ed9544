/**
 * Reads and caches the schemas of an app's declared tables. Another program may alter a table at any time, so `verify`
 * checks the schemas after every segment. The schemas are read again after a segment has failed.
 */
import type { Definition } from '../../app/definition.ts'
import { liveTablesOf } from '../live/live-tables.ts'
import type { Tables } from '../../app/table.ts'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import type { CatalogHandle, TableCatalog, TableSchema } from '../../databases/table-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { nearestWord } from '../../std/text/nearest-word.ts'
import { InsertTimes } from './insert-times.ts'

export type DeclaredTable = Tables[string]

export class TableSchemas {
  /** The `BoundTables` of finished segments, keyed by the names of their commands. They are cleared with the schemas. */
  readonly reusable = new Map<string, object>()
  readonly #handles: ReadonlyMap<string, CatalogHandle>
  readonly #cache = new Map<DeclaredTable, TableSchema>()
  readonly #anyRoleCache = new Map<DeclaredTable, TableSchema>()
  readonly #insertTimes = new Map<string, InsertTimes>()

  /** Tables are resolved against `databases`, because a test app replaces the handles that they were declared with. */
  constructor(databases: readonly DatabaseHandle[]) {
    this.#handles = new Map(databases.map((handle) => [handle.name, handle]))
  }

  catalogOf({ database }: DeclaredTable): TableCatalog {
    const catalog = this.#handles.get(database.name)?.tableCatalog
    if (catalog !== undefined) return catalog
    throw new HeadraceError(
      'table-invalid',
      `The engine of database '${database.name}' does not support table(). Declare databases instead.`,
    )
  }

  /**
   * Throws 'table-invalid' if the declaration does not match the database. With `forAnyRole`, the schema also holds after
   * a handler has changed its role.
   */
  async of(declared: DeclaredTable, database: ReadDatabase, forAnyRole = false): Promise<TableSchema> {
    const schema = await this.#describe(declared, database, false)
    return forAnyRole && schema.bypassesRowSecurity === true ? this.#describe(declared, database, true) : schema
  }

  async #describe(declared: DeclaredTable, database: ReadDatabase, forAnyRole: boolean): Promise<TableSchema> {
    const cache = forAnyRole ? this.#anyRoleCache : this.#cache
    const cached = cache.get(declared)
    if (cached !== undefined) return cached
    const schema = validateDeclaration(declared, await this.catalogOf(declared).describe(database, declared.name, forAnyRole))
    const isOwnEngine = this.#handles.get(declared.database.name)?.engine === declared.database.engine
    const problem = isOwnEngine && declared.findProblem !== undefined ? await declared.findProblem(database) : null
    if (problem !== null) throw invalidTable(declared, problem)
    cache.set(declared, schema)
    return schema
  }

  /** All declarations of a table share the result, which `clear` keeps. */
  insertTimesOf({ database }: DeclaredTable, { identity }: TableSchema): InsertTimes {
    const key = `${database.name} ${identity}`
    return this.#insertTimes.getOrInsertComputed(key, () => new InsertTimes())
  }

  clear(): void {
    this.reusable.clear()
    this.#cache.clear()
    this.#anyRoleCache.clear()
  }
}

const invalidTable = ({ database, name }: DeclaredTable, problem: string): HeadraceError =>
  new HeadraceError('table-invalid', `The table '${name}' of database '${database.name}' ${problem}`, {
    details: { database: database.name, table: name },
  })

const missingTable = 'does not exist. Correct the name in table(), or create the table. On a server, headrace migrate runs your schema.'

/** Throws 'table-invalid' unless only writes to the table itself can change its rows. */
export function checkLiveSchema(declared: DeclaredTable, schema: TableSchema | null): TableSchema {
  if (schema === null) throw invalidTable(declared, missingTable)
  if (schema.isView !== true && schema.readsOtherRows !== true) return schema
  const kind = schema.isView === true ? 'is a view, a foreign table or a virtual table' : 'has a policy that reads other rows'
  throw invalidTable(declared, `${kind}, so a live query cannot know when it changes. Give the query a key in place of live.`)
}

function validateDeclaration(declared: DeclaredTable, schema: TableSchema | null): TableSchema {
  const { keyColumns, options, mapping } = declared
  const invalid = (problem: string): HeadraceError => invalidTable(declared, problem)
  if (schema === null) throw invalid(missingTable)
  const nameOf = (column: string): string => mapping?.ofColumn(column)?.property ?? column
  const unlisted = [...schema.columns.keys()].find((column) => mapping?.needsListing(column))
  if (unlisted !== undefined)
    throw invalid(`has the column "${unlisted}", which is not in snake case. Give it a property in columns, with { name: '${unlisted}' }.`)
  const listed = mapping?.listed.map((column) => column.name) ?? []
  const missing = [...keyColumns, ...(options.triggersSet ?? []), ...listed].find((column) => !schema.columns.has(column))
  if (missing !== undefined) throw invalid(noSuchColumn(schema, missing, nameOf(missing)))
  const isKey = (columns: readonly string[]): boolean =>
    columns.length === keyColumns.length && columns.every((each) => keyColumns.includes(each))
  if (keyColumns.length > 0 && schema.isView === true && !schema.uniqueKeys.some(isKey)) {
    if (options.readOnly === true) return schema
    throw invalid(
      'is a view, a foreign table or a virtual table, so no index makes its key unique. Add the option readOnly: true to read it, or leave out .key() to insert into it.',
    )
  }
  if (keyColumns.length > 0 && !schema.uniqueKeys.some(isKey)) {
    const others = schema.uniqueKeys.map((columns) => `(${columns.map(nameOf).join(', ')})`).join(' or ')
    throw invalid(
      `has no primary key or unique index on exactly (${keyColumns.map(nameOf).join(', ')}). ${others === '' ? 'Add' : `Either use ${others} as the key, or add`} such an index. A partial or deferrable index does not count.`,
    )
  }
  const changing = keyColumns.find((column) => schema.columns.get(column)?.isComputed === true || options.triggersSet?.includes(column))
  if (changing !== undefined)
    throw invalid(`cannot have '${nameOf(changing)}' in its key, because the database changes that column. Use other unique columns.`)
  return schema
}

/** Returns the end of an error message, with a suggestion if a similar column exists. */
export function noSuchColumn({ columns }: TableSchema, column: string, property = column): string {
  const suggestion = nearestWord(column, [...columns.keys()])
  return `has no column ${JSON.stringify(column.slice(0, 80))}${property === column ? '' : ` for the property '${property}'`}${suggestion === null ? '.' : `; did you mean '${suggestion}'?`}`
}

export function declaredTables({ commands, queries }: Pick<Definition, 'commands' | 'queries'>): DeclaredTable[] {
  const listed = [...commands.values()].flatMap(({ options }) => options.writes ?? [])
  const sets: (Tables | undefined)[] = [
    ...[...commands.values()].map(({ options }) => options.tables),
    ...[...queries.values()].map(({ definition }) => definition.tables),
  ]
  return [...new Set([...sets.flatMap((tables) => Object.values(tables ?? {})), ...listed])]
}

/**
 * Throws one 'table-invalid' error that names every incorrectly declared table. If a database does not respond, its
 * tables are checked by the first command instead.
 */
export async function checkDeclaredTables(definition: Definition, databaseOf: (name: string) => ReadDatabase): Promise<void> {
  const schemas = new TableSchemas(definition.databases)
  const live = liveTablesOf(definition.queries)
  const check = async (table: DeclaredTable): Promise<void> => {
    const schema = await schemas.of(table, databaseOf(table.database.name))
    if (live.includes(table)) checkLiveSchema(table, schema)
  }
  const results = await Promise.allSettled(declaredTables(definition).map(check))
  const problems = results.flatMap((result) => {
    const error: unknown = result.status === 'rejected' ? result.reason : null
    return HeadraceError.is(error) && error.code === 'table-invalid' ? [error.message] : []
  })
  if (problems.length > 0) throw new HeadraceError('table-invalid', [...new Set(problems)].join(' '))
}
