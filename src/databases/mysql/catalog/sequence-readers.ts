/** Tells whether a program, a view or a default may read the last number of a MariaDB sequence (`methods/last-results.ts`). */
import { errno } from '../../../connections/mysql/errors.ts'
import { seesTriggersSql } from '../../../connections/mysql/trigger-privilege.ts'
import type { QueryFunction } from '../system-tables/location.ts'

/** `s.currval` is Oracle's syntax. */
const call = '(?i)[[:<:]]lastval[[:space:]]*[(]|[.]currval[[:>:]]|[[:<:]]previous[[:space:]]+value[[:space:]]+for'

const bodies = [
  'triggers where trigger_schema = database() and action_statement',
  "routines where routine_schema = database() and coalesce(routine_definition, '')",
  'views where table_schema = database() and view_definition',
  'columns where table_schema = database() and column_default',
]
const anyMatches = (lists: readonly string[], pattern: string): string =>
  lists.map((list) => `exists (select 1 from information_schema.${list} rlike '${pattern}')`).join(' or ')

/** If the database has a sequence, a body that the account cannot see counts too. */
const hasReader = `${anyMatches(bodies, call)}
  or exists (select 1 from information_schema.tables where table_schema = database() and table_type = 'SEQUENCE')
    and ((${seesTriggersSql('database()', 'false')}) is not true or ${anyMatches(bodies.slice(1, 3), '^$')})`

export const mayReadLastNumber = async (query: QueryFunction): Promise<boolean> =>
  (await query(`select 1 from dual where ${hasReader}`)).length > 0

/** Counts the server's statements that can add a reader. They are counted when they begin. */
export const migrationCountQuery = `select sum(variable_value) as count from information_schema.global_status
  where variable_name rlike '^COM_(CREATE_(TRIGGER|PROCEDURE|FUNCTION|VIEW|SEQUENCE|TABLE)|(ALTER|RENAME)_TABLE)$'`

/**
 * Returns a statement that fails like a deadlock if `mayReadLastNumber` is true by now, so that the transaction runs again.
 * The catalog takes milliseconds to search, so that is skipped while the server still has this count of migrations.
 */
export const lastNumberGuard = (migrationCount: number | null): string =>
  `if not ((${migrationCountQuery}) <=> ${migrationCount}) then if ${hasReader}
  then signal sqlstate '40001' set mysql_errno = ${errno.deadlock}, message_text = 'A migration may have added a use of lastval';
  end if; end if`
