/**
 * The step from the first layout of Headrace's tables in PostgreSQL, which has version 1
 * on record, too. It keeps the epochs in headrace_partition, and lacks the tables of home.
 *
 * The upgrade only adds. headrace_epoch becomes a view of headrace_partition:
 * - a prepared branch holds locks on that table, so a rename would wait for recovery;
 * - a process of the earlier Headrace reads that table, so a copy would not refuse it.
 */
import { tablePrivileges } from '../../sql/system-tables.ts'
import { homeTablePrivilegesV1, homeTablesSql } from './home-tables.ts'

const hasTable = (name: string): string => `exists (select from pg_class where relname = '${name}' and pg_table_is_visible(oid))`

/** A condition in SQL, where the search path is the schema of the tables. */
export const isFirstLayoutSql = `(${hasTable('headrace_partition')} and not ${hasTable('headrace_epoch')})`

/** What the account of the app needs on the tables that the upgrade adds. */
const addedPrivileges: Readonly<Record<string, readonly string[]>> = {
  headrace_epoch: tablePrivileges.headrace_epoch,
  ...homeTablePrivilegesV1,
}

/** Whether the message of an error names one of them. */
export const mentionsAddedTable = (message: string): boolean => message.split(/\W+/).some((word) => Object.hasOwn(addedPrivileges, word))

const grants = Object.entries(addedPrivileges).map(
  ([table, privileges]) => `    execute 'grant ${privileges.join(', ')} on ${table} to ' || account;`,
)

export const upgradeSql = `${homeTablesSql}
-- The epochs stay in headrace_partition. Accounts that may raise them get the new tables.
create view headrace_epoch as select deployment, partition as part, epoch from headrace_partition;
declare account text;
begin
  for account in
    select case grantee when 0 then 'public' else grantee::regrole::text end
    from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
    where oid = 'headrace_partition'::regclass and privilege_type = 'UPDATE'
  loop
${grants.join('\n')}
  end loop;
end;`

export const upgradeProblem = 'has the tables of an earlier Headrace, and its user may not upgrade them.'
export const upgradeRemedy =
  'Run headrace migrate with an account that may create tables. The migration grants every account that may update headrace_partition the required privileges on the new tables (select, insert and update on headrace_epoch).'
