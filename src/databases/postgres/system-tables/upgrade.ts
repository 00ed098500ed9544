/**
 * Upgrades Headrace's tables in PostgreSQL from the layout of the first release. That layout also records its version
 * as 1. It stores the epochs in headrace_partition, and lacks the tables of home.
 *
 * The upgrade only adds objects. headrace_epoch is created as a view of headrace_partition, because a prepared
 * transaction holds locks on headrace_partition. Renaming the table would have to wait for recovery.
 */
import { tablePrivileges } from '../../sql/system-tables.ts'
import { homeTablePrivilegesV1, homeTablesSql } from './home-tables.ts'

const hasTable = (name: string): string => `exists (select from pg_class where relname = '${name}' and pg_table_is_visible(oid))`

/** The search path must be set to the schema of the tables. */
export const isFirstLayoutSql = `(${hasTable('headrace_partition')} and not ${hasTable('headrace_epoch')})`

const addedPrivileges: Readonly<Record<string, readonly string[]>> = {
  headrace_epoch: tablePrivileges.headrace_epoch,
  ...homeTablePrivilegesV1,
}

const grants = Object.entries(addedPrivileges).map(
  ([table, privileges]) => `    execute 'grant ${privileges.join(', ')} on ${table} to ' || account;`,
)

export const upgradeSql = `${homeTablesSql}
-- The epochs stay in headrace_partition. Accounts that may update that table get privileges on the new tables.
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
