/** Headrace's own tables in PostgreSQL, those of home among them, as steps (`connections/steps.ts`). */
import { postgresScript, stepLocks } from '../../connections/postgres/steps.ts'
import type { Tables } from '../../connections/steps.ts'
import { ownTablesSql, versionInMeta, withSchema } from '../sql/own-tables.ts'
import { homeTablesSql } from './home-tables.ts'
import { forTransaction } from './settings.ts'
import { isFirstLayout, upgradeSql } from './upgrade.ts'

const participantTablesSql = ownTablesSql({
  name: () => 'text collate "C"',
  text: 'text',
  whole: 'bigint',
  flag: 'boolean',
  now: 'timestamptz not null default now()',
  // Room for the next version of a row on its page.
  options: ' with (fillfactor = 50)',
})

export const ownTables: Tables = {
  name: 'the tables of Headrace',
  fromFirstRelease: { found: isFirstLayout, sql: upgradeSql },
  steps: [{ version: 1, sql: homeTablesSql + participantTablesSql }],
  record: versionInMeta,
}

/** What another migration has committed is seen once its lock is free. */
const inTurn = `set transaction isolation level read committed; select pg_advisory_xact_lock(${stepLocks.database});`

/** One transaction: all of it, or nothing. `lockWaitMs`: how long it waits for a table; nobody is queued behind its wait for another migration. */
export function migrationSql(schema: string | undefined, lockWaitMs?: number): string {
  const impatient = lockWaitMs === undefined ? '' : `${inTurn}\nset local lock_timeout = ${lockWaitMs};\n`
  return `begin;\n${forTransaction.join(';\n')};\n${impatient}${withSchema(postgresScript(ownTables, stepLocks.database), schema)}commit;\n`
}

/** The step from the first layout alone, which the account of the app can take: it needs no more than the right to create tables. */
export const upgradeScript = `${inTurn} do $steps$ begin if ${isFirstLayout} then ${upgradeSql} end if; end $steps$`
