/**
 * Tells whether a program, a view or a default may read the last number of a MariaDB sequence (`methods/last-results.ts`).
 * Searching the whole server would be slow. So the *searched* databases are the session's own, and those that the app or a
 * searched database names. Routines are cheap to list, and are searched everywhere.
 */
import { errno } from '../../../connections/mysql/errors.ts'
import { seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import type { QueryFunction } from '../system-tables/location.ts'

const gap = '([[:space:]]|/[*].*?[*]/|(--|#)[^[:cntrl:]]*)'
/** `s.currval` is Oracle's syntax. */
const call = `(?is)[[:<:]]lastval${gap}*[(]|[.]${gap}*currval[[:>:]]|[[:<:]]previous${gap}+value${gap}+for`

const lists = [
  { list: 'routines', schema: 'routine_schema', body: "coalesce(routine_definition, '')" },
  { list: 'views', schema: 'table_schema', body: 'view_definition' },
  { list: 'triggers', schema: 'trigger_schema', body: 'action_statement' },
  { list: 'columns', schema: 'table_schema', body: 'column_default' },
]

/** `name` is an SQL expression for a database. */
const bodiesIn = (name: string, pattern: string, searched = lists): string =>
  searched
    .map(
      ({ list, schema, body }) =>
        `select convert(${body} using utf8mb4) as body from information_schema.${list} where ${schema} = ${name} and ${body} rlike '${pattern}'`,
    )
    .join(' union all ')

const nameSql = (name: string): string => `convert(x'${Buffer.from(name).toString('hex')}' using utf8mb3)`

/** If a database has a sequence, a body that the account cannot see counts too. */
const hasReaderIn = (name: string): string => `exists (${bodiesIn(name, call, lists.slice(1))})
  or exists (select 1 from information_schema.tables where table_schema = ${name} and table_type = 'SEQUENCE')
    and ((${seesTriggersSql(name, 'false')}) is not true or exists (${bodiesIn(name, '^$', lists.slice(0, 2))}))`

const hasReader = (others: Iterable<string>): string =>
  [
    `exists (${bodiesIn('routine_schema', call, lists.slice(0, 1))})`,
    ...['database()', ...Array.from(others, nameSql)].map(hasReaderIn),
  ].join(' or ')

/** Collects the other databases that an app's statements name. All sessions of a `VariableGuard` share one. */
export class SearchedDatabases {
  readonly others = new Set<string>()
  #existing = new Map<string, string>()

  /** `text` is a statement, the name of a table, or a body. */
  addNamedIn(text: string): void {
    if (this.#existing.size === 0 || !text.includes('.')) return
    for (const [, quoted, plain = ''] of text.matchAll(/(?:`([^`]+)`|(?<![\w$\u0080-\uffff])([\w$\u0080-\uffff]+))\s*\./g)) {
      const name = this.#existing.get((quoted ?? plain).toLowerCase())
      if (name !== undefined) this.others.add(name)
    }
  }

  async mayReadLastNumber(query: QueryFunction): Promise<boolean> {
    const rows = await query(`select schema_name as name from information_schema.schemata
      where schema_name not in (coalesce(database(), ''), 'information_schema', 'performance_schema', 'mysql', 'sys')`)
    this.#existing = new Map(rows.map(({ name }) => [String(name).toLowerCase(), String(name)]))
    const follow = async (name: string): Promise<void> => {
      for (const { body } of await query(bodiesIn(name, '[.]', lists.slice(0, 3)))) this.addNamedIn(String(body))
    }
    if (rows.length > 0) await follow('database()')
    // The loop also visits the names that it adds.
    for (const name of this.others) await follow(nameSql(name))
    return (await query(`select 1 from dual where ${hasReader(this.others)}`)).length > 0
  }

  /**
   * Returns a statement that fails like a deadlock if `mayReadLastNumber` is true by now, so that the transaction runs again.
   * The catalog takes milliseconds to search, so that is skipped while the server still has this count of migrations.
   */
  guard(migrationCount: number | null): string {
    return `if not ((${migrationCountQuery}) <=> ${migrationCount}) then if ${hasReader(this.others)}
  then signal sqlstate '40001' set mysql_errno = ${errno.deadlock}, message_text = 'A use of lastval has just been noticed'; end if; end if`
  }
}

/** Counts the server's statements that can add a reader. They are counted when they begin. */
export const migrationCountQuery = `select sum(variable_value) as count from information_schema.global_status
  where variable_name rlike '^COM_(CREATE_(TRIGGER|PROCEDURE|FUNCTION|VIEW|SEQUENCE|TABLE)|(ALTER|RENAME)_TABLE)$'`
