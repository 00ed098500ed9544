/**
 * Tells whether a session has the TRIGGER privilege, without which the server hides triggers.
 *
 * information_schema lists a grant at once. But a session keeps the global privileges, and those on its current schema,
 * that it had at login. So a new session records which of these two grants are listed, and then reloads its privileges
 * with SET ROLE. Later, such a grant counts only if the session has recorded it.
 */
import type { Connection } from './connection.ts'

export const grantedSql = (level: 'user' | 'schema' | 'table', condition: string, privilege = 'TRIGGER'): string =>
  `exists (select 1 from information_schema.${level}_privileges
    where privilege_type = '${privilege}' and replace(grantee, char(39), '') = current_user() and ${condition})`

/** The assignments for a SET statement. Call `reloadPrivileges` after that statement. */
export const recordTriggerGrants = `@had_global_trigger_grant = ${grantedSql('user', 'true')},
  @had_schema_trigger_grant = ${grantedSql('schema', 'database() like table_schema')}`

/** A further select column, which is empty on the servers that have no roles. */
export const roleColumn = '/*!80000 , current_role() as role */ /*M! , current_role() as role */'

/** Activates the roles that are active already. MySQL returns them quoted, and MariaDB returns a plain name. */
export async function reloadPrivileges(
  connection: Connection,
  role: unknown,
  isMariadb: boolean,
  run: (text: string) => Promise<unknown>,
): Promise<void> {
  const roles = typeof role !== 'string' ? 'none' : isMariadb ? `\`${role.replaceAll('`', '``')}\`` : role
  try {
    await run(`set role ${roles}`)
  } catch (error) {
    if (connection.lost) throw error
    await run('set @had_global_trigger_grant = 0, @had_schema_trigger_grant = 0')
  }
}

/**
 * Returns an SQL condition that is true if the session sees the triggers of a table. `schema` is an SQL expression for the
 * table's schema, and `isTable` selects the table in `table_privileges`. The condition misses a privilege that is granted
 * through a role, because the privilege views omit such grants.
 */
export const seesTriggersSql = (schema: string, isTable: string): string =>
  `@had_global_trigger_grant and ${grantedSql('user', 'true')}
    or (@had_schema_trigger_grant or not (${schema} <=> database())) and ${grantedSql('schema', `${schema} like table_schema`)}
    or ${grantedSql('table', isTable)}`
