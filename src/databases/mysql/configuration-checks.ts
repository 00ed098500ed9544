/** Checks each setting, privilege and table that a MySQL participant relies on, before they cause failures. */
import { coreOf, withholdsPassword } from '../../connections/mysql/driver.ts'
import { plainLoginRemedy } from '../../connections/mysql/errors.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { readOnlyDatabase } from '../failure-contract.ts'
import type { Finding, FindingLevel } from '../participant-contract.ts'
import { readProgramFilters } from './catalog/stored-programs.ts'
import { SequenceReaders } from './catalog/sequence-readers.ts'
import { findVariableList } from './catalog/variable-list.ts'
import { parseXaRecover } from './prepared-branches.ts'
import { xidOf } from './system-tables/statements.ts'
import { rowsOf } from '../../connections/mysql/results.ts'
import { type Layout, layoutColumn, layoutOf, layoutsIn, tableNamesOf } from './system-tables/table-name-layouts.ts'
import { type QueryFunction, findTableLocations, locationError, databaseNameSql, grantRemedy } from './system-tables/location.ts'
import type { PoolsOptions } from './pools.ts'
import { type SystemTable, systemTableNames, tablePrivileges } from '../sql/system-tables.ts'
import type { Connection } from '../../connections/mysql/connection.ts'
import { systemTablesIn } from './system-tables/tables.ts'
import { selectVersion } from '../../connections/mysql/migration-steps.ts'
import { versionRefusal } from '../../connections/migration-steps.ts'

const levels: readonly FindingLevel[] = ['error', 'warning', 'ok']
const namesMax = 10

export async function checkDatabase(
  { name, address, headraceSchema: systemDatabase, statementTimeoutMs: timeoutMs }: PoolsOptions,
  withConnection: <T>(run: (connection: Connection) => Promise<T>) => Promise<T>,
): Promise<Finding[]> {
  const findings: Finding[] = []
  try {
    await withConnection(async (connection) => {
      const query: QueryFunction = async (text) => rowsOf((await connection.run(text, { timeoutMs, own: true, shape: text }))[0])
      findings.push({ name: 'reachable', level: 'ok', message: `MySQL '${name}' responds at ${address}.` })
      const layout = layoutOf((await query(`select ${layoutColumn(systemDatabase)}`))[0], layoutsIn(systemDatabase))
      for (const check of [
        checkVersion,
        checkXaSupport,
        checkTables,
        checkPrivileges,
        checkPreparedBranches,
        checkReadOnly,
        checkDurability,
        checkBinlog,
        checkStorageEngines,
        checkStoredPrograms,
      ])
        findings.push(...(await check(query, name, layout, systemDatabase)))
      if (withholdsPassword(coreOf(connection.client))) findings.push(...(await checkLogin(query, name)))
    })
  } catch (error) {
    if (!HeadraceError.is(error)) throw error
    findings.push({ name: error.details?.['lookalike'] === undefined ? 'reachable' : 'engine', level: 'error', message: error.message })
  }
  return findings.sort((a, b) => levels.indexOf(a.level) - levels.indexOf(b.level))
}

async function checkVersion(query: QueryFunction, name: string): Promise<Finding[]> {
  const [row] = await query('select version() as version')
  const text = String(row?.['version'])
  const mariadb = /mariadb/i.test(text)
  const [major = 0, minor = 0, patch = 0] = (/(\d+)\.(\d+)\.(\d+)/.exec(text) ?? []).slice(1).map(Number)
  const versionNumber = major * 10_000 + minor * 100 + patch
  const isSupported = versionNumber >= (mariadb ? 100_502 : 80_000)
  return [
    isSupported
      ? { name: 'version', level: 'ok', message: `MySQL '${name}' is ${text}.` }
      : {
          name: 'version',
          level: 'error',
          message: `MySQL '${name}' is ${text}, which may lose a prepared branch when its connection ends.`,
          remedy: 'Use MariaDB 10.5.2 or newer, or MySQL 8.0 or newer.',
        },
  ]
}

/** Without TLS, an account with `caching_sha2_password` can log in only while the server has an earlier login cached. */
async function checkLogin(query: QueryFunction, name: string): Promise<Finding[]> {
  const rows = await query('show create user current_user()').catch(() => [])
  if (!JSON.stringify(rows).includes('caching_sha2_password')) return []
  const message = `After a restart of MySQL '${name}' the account cannot log in: it has a password, and the connection is not encrypted.`
  return [{ name: 'login', level: 'warning', message, remedy: plainLoginRemedy }]
}

/** A Galera cluster refuses XA transactions, and a proxy may refuse them too. */
async function checkXaSupport(query: QueryFunction, name: string): Promise<Finding[]> {
  const xid = xidOf('headrace_check', name)
  try {
    await query(`xa start ${xid}`)
    await query(`xa end ${xid}`)
    await query(`xa rollback ${xid}`)
  } catch (error) {
    if (!HeadraceError.is(error) || error.code === 'engine-unavailable') throw error
    // The error 'gid-taken' only means that another process is testing XA support with the same transaction id.
    if (error.code !== 'gid-taken')
      return [
        {
          name: 'branches',
          level: 'warning',
          message: `Nothing can be written to MySQL '${name}', since its server refuses XA transactions: ${error.message}`,
          remedy: 'Use a server without Galera.',
        },
      ]
  }
  return [{ name: 'branches', level: 'ok', message: `MySQL '${name}' accepts XA transactions.` }]
}

async function checkTables(query: QueryFunction, name: string, layout: Layout, systemDatabase: string | null): Promise<Finding[]> {
  const misplaced = locationError(name, await findTableLocations(query, systemDatabase))
  if (misplaced !== null) return [{ name: 'tables', level: 'error', message: misplaced.message }]
  const wanted = tableNamesOf(layout)
  const list = wanted.map((table) => `'${table}'`).join(', ')
  const rows = await query(
    `select table_name as name, engine as engine from information_schema.tables where table_schema = ${databaseNameSql(systemDatabase)} and table_name in (${list})`,
  )
  const missing = wanted.filter((table) => !rows.some((row) => row['name'] === table))
  if (missing.length > 0)
    return [
      {
        name: 'tables',
        level: 'error',
        message: `MySQL '${name}' lacks the tables ${missing.join(', ')}${systemDatabase === null ? '' : ` in ${systemDatabase}, or the account has no privileges on them`}.`,
        remedy: `Run headrace migrate with an account that may create tables${systemDatabase === null ? '' : `, and ${grantRemedy(systemDatabase)}`}.`,
      },
    ]
  const nonInnodb = rows
    .filter((row) => String(row['engine']).toLowerCase() !== 'innodb')
    .map((row) => `${String(row['name'])} (${String(row['engine'])})`)
  if (nonInnodb.length > 0)
    return [
      {
        name: 'tables',
        level: 'error',
        message: `Some of Headrace's tables in MySQL '${name}' are not InnoDB: ${nonInnodb.join(', ')}.`,
        remedy: 'alter table … engine=InnoDB.',
      },
    ]
  const systemTables = systemTablesIn(systemDatabase)
  const found = Number((await query(selectVersion(systemTables)))[0]?.['version'])
  const refusal = versionRefusal(systemTables, `MySQL '${name}'`, found)
  if (refusal !== null) return [{ name: 'tables', level: 'error', message: refusal.message }]
  return [{ name: 'tables', level: 'ok', message: `Headrace's tables have version ${found}.` }]
}

/** Runs statements that require the privileges but change no rows. */
async function checkPrivileges(query: QueryFunction, name: string, layout: Layout, systemDatabase: string | null): Promise<Finding[]> {
  const refused: string[] = []
  const qualifiedNames: Record<SystemTable, string> = {
    headrace_branch: layout.branches,
    headrace_decision: layout.decisions,
    headrace_epoch: layout.epochs,
    headrace_meta: layout.meta,
  }
  for (const systemTable of systemTableNames) {
    const table = qualifiedNames[systemTable]
    const column = { headrace_meta: 'name', headrace_epoch: 'epoch', headrace_branch: 'gid', headrace_decision: 'gid' }[systemTable]
    const noopStatements = {
      select: `select ${column} from ${table} where false`,
      insert: `insert into ${table} select * from ${table} where false`,
      update: `update ${table} set ${column} = ${column} where false`,
      delete: `delete from ${table} where false`,
    }
    // Inserts use ON DUPLICATE KEY UPDATE to leave an existing row unchanged, which requires the UPDATE privilege.
    const privileges = new Set<keyof typeof noopStatements>([
      ...tablePrivileges[systemTable],
      ...(systemTable === 'headrace_meta' ? [] : (['update'] as const)),
    ])
    const statements = [...privileges].map((privilege) => noopStatements[privilege])
    for (const text of statements) {
      try {
        await query(text)
      } catch (error) {
        // Missing tables and a read-only server are reported by other checks.
        if (readOnlyDatabase(error) !== null) continue
        if (!HeadraceError.is(error) || error.code === 'engine-unavailable') throw error
        if (error.code === 'engine-refused') refused.push(error.message)
      }
    }
  }
  if (refused.length === 0)
    return [{ name: 'rights', level: 'ok', message: `The account may read and write Headrace's tables in MySQL '${name}'.` }]
  return refused.slice(0, namesMax).map((message) => ({
    name: 'rights',
    level: 'error',
    message,
    remedy:
      systemDatabase === null ? 'grant select, insert, update, delete on the database to the account.' : `${grantRemedy(systemDatabase)}.`,
  }))
}

async function checkPreparedBranches(query: QueryFunction, name: string): Promise<Finding[]> {
  try {
    const prepared = parseXaRecover(await query('xa recover'))
    if (prepared.length === 0) return [{ name: 'prepared branches', level: 'ok', message: `MySQL '${name}' holds no prepared branch.` }]
    const examples = prepared.slice(0, namesMax).map(({ gid, participant }) => `${gid} (${participant})`)
    return [
      {
        name: 'prepared branches',
        level: 'warning',
        message: `The server of MySQL '${name}' holds ${prepared.length} prepared branches, and their locks: ${examples.join(', ')}.`,
        remedy:
          'The branches of this deployment are resolved automatically. List other branches with xa recover, and resolve them by hand if no program does.',
      },
    ]
  } catch (error) {
    if (!HeadraceError.is(error) || error.code !== 'engine-refused') throw error
    return [
      {
        name: 'prepared branches',
        level: 'error',
        message: `The account may not list prepared branches, so transactions in doubt would not be found: ${error.message}`,
        remedy: 'MySQL 8: grant xa_recover_admin on *.* to the account.',
      },
    ]
  }
}

async function checkReadOnly(query: QueryFunction, name: string): Promise<Finding[]> {
  const [row] = await query('select @@global.read_only as read_only, @@global.innodb_read_only as innodb')
  if (Number(row?.['read_only']) === 0 && Number(row?.['innodb']) === 0)
    return [{ name: 'read-only', level: 'ok', message: `MySQL '${name}' accepts writes.` }]
  return [
    {
      name: 'read-only',
      level: 'error',
      message: `The server of MySQL '${name}' is read-only.`,
      remedy: "Connect to the primary, or turn off the server's read-only mode.",
    },
  ]
}

async function checkDurability(query: QueryFunction, name: string): Promise<Finding[]> {
  const [row] = await query(
    'select @@global.innodb_flush_log_at_trx_commit as flush, @@global.log_bin as log_bin, @@global.sync_binlog as sync_binlog',
  )
  const unsafeSettings = [
    ...(Number(row?.['flush']) === 1 ? [] : [`innodb_flush_log_at_trx_commit = ${String(row?.['flush'])}`]),
    ...(Number(row?.['log_bin']) === 0 || Number(row?.['sync_binlog']) === 1 ? [] : [`sync_binlog = ${String(row?.['sync_binlog'])}`]),
  ]
  if (unsafeSettings.length === 0)
    return [{ name: 'durability', level: 'ok', message: `MySQL '${name}' writes every commit to disk before acknowledging it.` }]
  return [
    {
      name: 'durability',
      level: 'warning',
      message: `MySQL '${name}' may lose acknowledged commits and prepared branches at a power cut: ${unsafeSettings.join(', ')}.`,
      remedy: 'Set them to 1.',
    },
  ]
}

async function checkBinlog(query: QueryFunction, name: string): Promise<Finding[]> {
  const [row] = await query('select @@global.log_bin as log_bin, @@global.binlog_format as format')
  if (Number(row?.['log_bin']) === 0) return [{ name: 'binlog', level: 'ok', message: `MySQL '${name}' writes no binary log.` }]
  const format = String(row?.['format']).toUpperCase()
  if (format === 'STATEMENT')
    return [
      {
        name: 'binlog',
        level: 'error',
        message: `MySQL '${name}' has binlog_format = STATEMENT, which refuses writes under READ COMMITTED.`,
        remedy: 'Set binlog_format = ROW.',
      },
    ]
  return [
    {
      name: 'binlog',
      level: format === 'ROW' ? 'ok' : 'warning',
      message: `MySQL '${name}' replicates (binlog_format = ${format}): a prepared branch may not survive a failover to a replica.`,
      ...(format === 'ROW' ? {} : { remedy: 'Set binlog_format = ROW, without filters on databases.' }),
    },
  ]
}

async function checkStorageEngines(query: QueryFunction, name: string): Promise<Finding[]> {
  const rows = await query(
    "select table_name as name, engine as engine from information_schema.tables where table_schema = database() and table_type = 'BASE TABLE' and engine <> 'InnoDB' order by table_name",
  )
  if (rows.length === 0) return [{ name: 'engines', level: 'ok', message: `All tables of MySQL '${name}' are transactional.` }]
  const examples = rows.slice(0, namesMax).map((row) => `${String(row['name'])} (${String(row['engine'])})`)
  return [
    {
      name: 'engines',
      level: 'error',
      message: `No transaction can undo writes to ${rows.length} tables of MySQL '${name}': ${examples.join(', ')}. Writes to them are refused.`,
      remedy: 'alter table … engine=InnoDB.',
    },
  ]
}

async function checkStoredPrograms(query: QueryFunction, name: string): Promise<Finding[]> {
  const isMariadb = /mariadb/i.test(String((await query('select version() as version'))[0]?.['version']))
  if (isMariadb && (await new SequenceReaders().search(query)).hasReader)
    return [
      {
        name: 'stored programs',
        level: 'warning',
        message: `MySQL '${name}' has a trigger, routine, view or default that uses lastval, or may do so in dynamic SQL or unseen by the account. Commands are slow, because each needs its own session.`,
        remedy: 'Replace lastval and dynamic SQL, and grant TRIGGER and SHOW VIEW on the database and SELECT on mysql.proc to the account.',
      },
    ]
  if ((await findVariableList(query, isMariadb)) !== null || !(await readProgramFilters(query)).mayHaveHidden) return []
  return [
    {
      name: 'stored programs',
      level: 'warning',
      message: `MySQL '${name}' may hide views, triggers or routines from the account. Commands and queries that use one are slow, because each then needs its own session.`,
      remedy: isMariadb
        ? 'Turn on the plugin user_variables.'
        : 'grant select on performance_schema.user_variables_by_thread to the account, and keep the performance schema on.',
    },
  ]
}
