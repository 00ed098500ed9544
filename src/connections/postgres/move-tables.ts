/**
 * Moves Headrace's tables to another PostgreSQL schema (see `schema.ts`). The tables are not copied, so they keep their
 * rows, indexes, sequences and privileges. Tables that have been used are never dropped.
 */
import { HeadraceError } from '../../std/errors/errors.ts'
import {
  allSchemas,
  inSchema,
  nameLiteral,
  notePrefix,
  type TableGroup,
  refuseRowSecurity,
  rowSecuritySql,
  locationOf,
  locationSql,
} from './schema.ts'
import { createSchemaSql } from './migration-steps.ts'
import { quoteIdentifier } from '../../std/text/sql-names.ts'

/** Runs statements in the move's transaction, and returns the rows of the last statement. */
export type Run = (text: string) => Promise<readonly Readonly<Record<string, unknown>>[]>

export interface MovableTables extends TableGroup {
  /** The advisory lock to hold during the move, from `stepLocks`. */
  readonly lock: string
  /** The tables, views and standalone sequences to move. Relations that do not exist are skipped. */
  readonly relations: readonly string[]
  /** The tables that show whether this set of tables has been used. They are all empty until the first use. */
  readonly usageTables: readonly string[]
  /** A LIKE pattern for the names of the functions that move with the tables. */
  readonly functions?: string
  /**
   * True if these tables will be created in the target schema when none are found to move. Finding none is then an
   * error if the tables do exist, but in a schema that cannot be found through the search path.
   */
  readonly isExpected?: boolean
  /** Throws if the tables are in use and must not be moved. Called both before and after the tables are locked. */
  refuseInUse?(run: Run, schema: string): Promise<void>
  /** Returns statements to run after the move, such as a script that updates the schema name inside functions. */
  setUpSql?(schema: string): string
}

export interface Move {
  readonly to: string
  /** The schema that the user has configured for the tables with an option, if any. */
  readonly named: string | undefined
  /** The name of the database in messages, such as "PostgreSQL 'shop'". */
  readonly database: string
}

/** The roles that hosted databases use for public access. They get no access to the new schema, and so none to the tables. */
export const publicRoles = "('anon', 'authenticated')"

/**
 * Moves the tables, and returns one sentence for each action taken. The list is empty if there are no tables, or if
 * they are already in the target schema. Throws 'tables-outdated'.
 */
export async function moveTables(run: Run, movable: MovableTables, { to, named, database }: Move): Promise<string[]> {
  const { name, table, column } = movable
  await run(`select pg_advisory_xact_lock(${movable.lock})`)
  const where = async (schema: string) => locationOf(movable, schema, database, (await run(locationSql(movable, schema)))[0])
  const { isMade: isTaken, byPath, base } = await where(to)
  const isSeparate = named !== undefined && !byPath.includes(named) && (await where(named)).isMade
  const sets = isSeparate ? [named] : byPath
  const refusal = (message: string): HeadraceError => new HeadraceError('tables-outdated', `${database} ${message} Nothing was changed.`)
  if (sets.length === 0 && !isTaken && movable.isExpected === true) {
    const [{ others } = {}] = await run(`select ${allSchemas(movable)} as others`)
    if (typeof others === 'string')
      throw refusal(
        `has ${name} in ${others}, which the search path of this account does not lead to. Add the app's search path to the url (?options=-c%20search_path%3D…), or set the app's headraceSchema to the schema of the tables. If the tables belong to another app, leave --schema out.`,
      )
  }
  if (sets.every((schema) => schema === to)) return []
  if (isTaken && !sets.includes(to))
    throw refusal(`has ${name} in ${sets.join(' and ')}, and the tables of another app in ${to}. Specify another schema.`)

  const found: TableSet[] = []
  for (const schema of sets) found.push(await lockTableSet(run, movable, schema, { to, database }, sets.length === 1))
  const used = found.filter(({ isUsed }) => isUsed)
  if (used.length > 1)
    throw refusal(
      `has ${name} in ${used.map(({ schema }) => schema).join(' and ')}, and each set has been used. Drop the sets that you do not need, and run this again. ${used.map((each) => `For ${each.schema}: ${dropSql(each)}`).join(' ')}`,
    )
  const survivor = used[0] ?? found.find(({ schema }) => schema === to) ?? (found[0] as TableSet)
  const done: string[] = []
  for (const each of found.filter((other) => other !== survivor)) {
    await run(dropSql(each))
    done.push(`Dropped ${name} in ${each.schema}, which were never used.`)
  }
  if (survivor.schema === to) return done
  await run(moveSql(survivor, to))
  const note = isSeparate || base === null || base === to ? 'null' : nameLiteral(notePrefix + base)
  await run(`comment on column ${inSchema(to, table)}.${column} is ${note}; ${movable.setUpSql?.(to) ?? ''}`)
  return [...done, `Moved ${name} from ${survivor.schema} to ${to}.`]
}

interface TableSet {
  readonly schema: string
  readonly isUsed: boolean
  /** Views come first, because they depend on tables. */
  readonly objects: readonly { readonly kind: 'view' | 'table' | 'sequence' | 'function'; readonly name: string }[]
  /** The roles that have privileges on the tables, quoted as SQL identifiers. */
  readonly accounts: readonly string[]
}

async function lockTableSet(
  run: Run,
  movable: MovableTables,
  schema: string,
  { to, database }: Omit<Move, 'named'>,
  isOnly: boolean,
): Promise<TableSet> {
  const { relations, usageTables, functions = '' } = movable
  const here = `(select oid from pg_namespace where nspname = ${nameLiteral(schema)})`
  const own = `relnamespace = ${here} and relname in (${relations.map(nameLiteral).join(', ')})`
  const objects = (await run(
    `select case relkind when 'v' then 'view' when 'S' then 'sequence' else 'table' end as kind, relname::text as name from pg_class where ${own}
union all select 'function', format('%I(%s)', proname, pg_get_function_identity_arguments(oid)) from pg_proc
where pronamespace = ${here} and proname like '${functions}' order by 1 desc, 2`,
  )) as unknown as TableSet['objects']
  const tables = objects.flatMap(({ kind, name }) => (kind === 'table' || kind === 'view' ? [name] : []))
  const hasRowsConditions = usageTables
    .filter((name) => tables.includes(name))
    .map((name) => `exists (select from ${inSchema(schema, name)})`)
  const selectPrivileges = Object.fromEntries(relations.map((name) => [name, ['select']]))
  const [{ grants, hidden } = {}] = await run(
    `select string_agg(distinct format('GRANT %I TO %I;', pg_get_userbyid(relowner), current_user), ' ') as grants, ${rowSecuritySql(schema, selectPrivileges)} as hidden
from pg_class where ${own} and not pg_has_role(relowner, 'usage')`,
  )
  if (schema !== to && typeof grants === 'string')
    throw new HeadraceError(
      'engine-refused',
      `${database} allows only the table owner to move ${movable.name} in ${schema}. Use that account or a superuser, or have one of them run: ${grants} Nothing was changed.`,
    )
  refuseRowSecurity(database, hidden)
  const checkUsed = async (): Promise<boolean> => {
    const [{ used } = {}] = await run(`select ${hasRowsConditions.join(' or ') || 'false'} as used`)
    if (schema !== to && (isOnly || used === true)) await movable.refuseInUse?.(run, schema)
    return used === true
  }
  await checkUsed()
  await run(`lock table ${tables.map((name) => inSchema(schema, name)).join(', ')}`)
  const isUsed = await checkUsed()
  const accounts = await run(
    `select distinct quote_ident(rolname) as account from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))), pg_roles r
where ${own} and r.oid = grantee and rolname not in ${publicRoles} and has_schema_privilege(r.oid, relnamespace, 'usage')`,
  )
  return { schema, isUsed, objects, accounts: accounts.map(({ account }) => String(account)) }
}

function dropSql({ schema, objects }: TableSet): string {
  return (['function', 'view', 'table', 'sequence'] as const)
    .flatMap((wanted) => {
      const names = objects.flatMap(({ kind, name }) => (kind === wanted ? [inSchema(schema, name)] : []))
      return names.length === 0 ? [] : [`DROP ${wanted.toUpperCase()} ${names.join(', ')};`]
    })
    .join(' ')
}

function moveSql({ schema, objects, accounts }: TableSet, to: string): string {
  return [
    `do $move$ declare headrace_schema text := ${nameLiteral(to)}; begin ${createSchemaSql} end $move$`,
    ...objects.map(({ kind, name }) => `alter ${kind} ${inSchema(schema, name)} set schema ${quoteIdentifier(to)}`),
    ...(accounts.length === 0 ? [] : [`grant usage on schema ${quoteIdentifier(to)} to ${accounts.join(', ')}`]),
  ].join(';\n')
}
