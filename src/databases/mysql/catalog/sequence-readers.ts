/**
 * Searches MariaDB's catalog for a *reader*: a program, a view or a default that may read the last number of a sequence
 * (`methods/last-results.ts`). Searching the whole server would be slow. So the *searched* databases are the session's
 * own, and those that the app or a searched database names. Routines are cheap to list, and are searched everywhere.
 *
 * A search takes milliseconds, so its result is used until the server's count of migrations changes. The server counts a
 * migration when it begins. A count is *settled* if none of its migrations can add a reader after the search has begun.
 */
import { errno, errnoOf } from '../../../connections/mysql/errors.ts'
import { seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { mayCallRoutine } from '../methods/raw-sql.ts'

type Row = Awaited<ReturnType<QueryFunction>>[number]

const gap = /(?:\s|\/\*(?:[^*]|\*(?!\/))*\*\/|(?:--|#)[^\n]*\n)/.source
/** `s.currval` is Oracle's syntax. */
const call = new RegExp(String.raw`\blastval${gap}*\(|\.${gap}*currval\b|\bprevious${gap}+value${gap}+for`, 'i')
const name = /`([^`]{1,64})`|"([^"]{1,64})"|(?<![\w$\u0080-\uffff])(?!\d+\.)([\w$\u0080-\uffff]+)/.source
const qualifier = new RegExp(String.raw`(?:${name})(?=${gap}*\.)`, 'g')

/** Returns the names that precede a dot, in lower case. Any of them may be a database. */
export const qualifiersIn = (text: string): string[] =>
  text.includes('.') ? Array.from(text.matchAll(qualifier), (match) => String(match[1] ?? match[2] ?? match[3]).toLowerCase()) : []

const isMigration =
  "variable_name rlike '^COM_(CREATE_(TRIGGER|PROCEDURE|FUNCTION|PACKAGE_BODY|VIEW|SEQUENCE|TABLE)|(ALTER|RENAME)_TABLE)$'"
export const migrationCountQuery = `select sum(variable_value) from information_schema.global_status where ${isMigration}`
const statusQuery = `select sum(if(${isMigration}, variable_value, 0)) as migrations,
  sum(if(variable_name = 'COM_CREATE_SEQUENCE', variable_value, 0)) as sequences,
  sum(if(variable_name = 'THREADS_RUNNING', variable_value, 0)) as running from information_schema.global_status`

/** Without the PROCESS privilege, the list lacks other accounts' statements, and `innodb_cmp` makes this query fail. */
const runningMigrationsQuery = `select count(*) as count, (select count(*) from information_schema.innodb_cmp) as is_complete
  from information_schema.processlist where info rlike '(?i)(?<!show )[[:<:]](create|alter|rename)([[:space:]]|[*/#-])'`

async function mayBeMigrating(query: QueryFunction): Promise<boolean> {
  try {
    return Number((await query(runningMigrationsQuery))[0]?.['count']) > 0
  } catch (error) {
    if (HeadraceError.is(error) && (error.code === 'sql-failed' || error.code === 'engine-refused')) return true
    throw error
  }
}

const systemDatabases = "'information_schema', 'performance_schema', 'mysql', 'sys'"
const otherDatabasesQuery = `select schema_name as name from information_schema.schemata
  where schema_name not in (coalesce(database(), ''), ${systemDatabases})`
const anySequenceQuery = `select 1 from information_schema.tables
  where table_schema not in (${systemDatabases}) and table_type = 'SEQUENCE' limit 1`

const bodies = (kind: string, list: string, body: string, condition: string): string =>
  `select '${kind}' as kind, convert(${body} using utf8mb4) as body from information_schema.${list} where ${condition}`
const mayCall = 'lastval|currval|previous'
const allRoutines = [
  bodies('anywhere', 'routines', 'routine_definition', `routine_definition rlike '(?i)${mayCall}'`),
  // Without this privilege, a routine that the account may not run is not even listed.
  `select 'unlisted', '-' from dual where not exists (select 1 from information_schema.columns
    where table_schema = 'mysql' and table_name = 'proc' and column_name = 'body' and privileges like '%select%')`,
]

const lists = [
  ['routines', 'routine_schema', "coalesce(routine_definition, '')"],
  ['views', 'table_schema', 'view_definition'],
  ['triggers', 'trigger_schema', 'action_statement'],
  ['columns', 'table_schema', 'column_default'],
] as const

/** `database` is an SQL expression. The body of whatever the account cannot see is empty. */
const contentsOf = (database: string): string[] => [
  ...lists.map(([list, schema, body]) =>
    bodies(list, list, body, `${schema} = ${database} and ${body} rlike '(?i)${mayCall}|execute|call|[.(]|^$'`),
  ),
  bodies('sequence', 'tables', 'table_name', `table_schema = ${database} and table_type = 'SEQUENCE'`),
  `select 'triggers', '' from dual where (${seesTriggersSql(database, 'false')}) is not true`,
]

const nameSql = (database: string): string => `convert(x'${Buffer.from(database).toString('hex')}' using utf8mb3)`

const isOpaque = ({ kind, body }: Row): boolean => body === '' || (kind === 'routines' && /\bexecute\b/i.test(codeOf(String(body))))

export interface Search {
  /** If there is a sequence, hidden code and dynamic SQL count too. */
  readonly hasReader: boolean
  readonly hasSequence: boolean
  readonly settledCount: number | null
  /** The other databases of the server, in lower case. */
  readonly unsearched: ReadonlySet<string>
}

/** All sessions of a `VariableGuard` share one. */
export class SequenceReaders {
  /** The latest result. Any earlier one is also correct for its count. */
  last: Search | null = null
  /** The databases that the app has named, in lower case. */
  readonly #named = new Set<string>()
  #hasSeenSequence = false

  /** `qualifiers` come from the app's statements. */
  async search(query: QueryFunction, qualifiers: ReadonlySet<string> = new Set()): Promise<Search> {
    const [status] = await query(statusQuery)
    const isSettled = await this.#isSettled(query, status ?? {})
    const others = (await query(otherDatabasesQuery)).map((row) => String(row['name']))
    const unsearched = new Set(others.map((other) => other.toLowerCase()))
    for (const other of qualifiers) if (unsearched.has(other)) this.#named.add(other)
    const take = (names: Iterable<string>): string[] => {
      const taken = new Set([...names].filter((other) => unsearched.delete(other)))
      return others.filter((other) => taken.has(other.toLowerCase())).flatMap((other) => contentsOf(nameSql(other)))
    }
    let found: Row[] = []
    let isComplete = true
    for (let parts = [...allRoutines, ...contentsOf('database()'), ...take(this.#named)]; parts.length > 0;) {
      const rows = await query(parts.join(' union all '))
      // MariaDB leaves out a table that is being altered, with this warning.
      if ((await query('show warnings')).some((warning) => warning['Code'] === errno.tableSkipped)) isComplete = false
      found = found.concat(rows)
      parts = take(rows.flatMap(({ kind, body }) => (kind === 'anywhere' ? [] : qualifiersIn(String(body)))))
    }
    const has = (kind: string): boolean => found.some((row) => row['kind'] === kind)
    const hasSequence = has('sequence') || (!isComplete && this.last?.hasSequence === true)
    const programs = found.filter(({ kind }) => kind !== 'columns' && kind !== 'sequence').map(({ body }) => String(body))
    const hasReader =
      found.some(({ body }) => call.test(String(body))) ||
      (hasSequence && (!isComplete || found.some(isOpaque) || (has('unlisted') && (await callsAnyRoutine(programs, query)))))
    this.last = { hasReader, hasSequence, settledCount: isSettled && isComplete ? Number(status?.['migrations']) : null, unsearched }
    return this.last
  }

  async #isSettled(query: QueryFunction, { migrations, sequences, running }: Row): Promise<boolean> {
    if (Number(migrations) === this.last?.settledCount || Number(running) === 1 || !(await mayBeMigrating(query))) return true
    // A running migration does not matter until a sequence is created, and that changes the count.
    this.#hasSeenSequence ||= Number(sequences) > 0 || (await query(anySequenceQuery)).length > 0
    return !this.#hasSeenSequence
  }
}

const quotedOrComment = /`[^`]*`|"[^"]*"|'[^']*'|\/\*(?!M?!)[\s\S]*?\*\/|(?:--(?=\s)|#)[^\n]*/g

/** Removes comments and quoted text. A body with an escaped quote stays whole, because its meaning depends on the SQL mode. */
const codeOf = (body: string): string =>
  /\\['"]/.test(body) ? body : body.replace(quotedOrComment, (text) => (text[0] === "'" ? "''" : /^[`"]/.test(text) ? '`name`' : ' '))

/** What precedes a parenthesis in programs, besides the words that `mayCallRoutine` knows. */
const programWords = 'elseif while until return nextval setval tinyint smallint mediumint integer numeric varbinary datetime timestamp enum'
const unknownTable = 1109

async function readBuiltIns(query: QueryFunction): Promise<string[]> {
  try {
    return (await query('select lower(`function`) as name from information_schema.sql_functions')).map(({ name }) => String(name))
  } catch (error) {
    // MariaDB lists them since 10.6.
    if (errnoOf(error) === unknownTable) return []
    throw error
  }
}

/** Returns true if the body of a program or view may call a stored routine. */
async function callsAnyRoutine(bodies: readonly string[], query: QueryFunction): Promise<boolean> {
  const calls = (code: string, builtIns: ReadonlySet<string>): boolean =>
    /\bcall\b/i.test(code) ||
    mayCallRoutine(
      code
        .replace(/\binto\s+[^\s(]+\s*\(/gi, ',(')
        .replace(/(?<![\w$.\u0080-\uffff])(\w+)\s*\(/g, (text, name: string) => (builtIns.has(name.toLowerCase()) ? ',(' : text)),
    )
  const known = new Set(programWords.split(' '))
  const doubtful = bodies.map(codeOf).filter((code) => calls(code, known))
  if (doubtful.length === 0) return false
  for (const name of await readBuiltIns(query)) known.add(name)
  return doubtful.some((code) => calls(code, known))
}
