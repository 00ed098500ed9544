/** Runs an ORM's statement as the `mysql2` driver would with its default options. */
import { isDate } from 'node:util/types'
import type { MysqlOrmResult } from '../../databases/orm-contract.ts'
import type { OrmSession } from './session.ts'

export interface MysqlConversionOptions {
  readonly timezone?: string | undefined
  readonly dateStrings?: boolean | readonly string[] | undefined
  readonly supportBigNumbers?: boolean | undefined
  readonly bigNumberStrings?: boolean | undefined
  readonly decimalNumbers?: boolean | undefined
  readonly jsonStrings?: boolean | undefined
  // biome-ignore lint/suspicious/noExplicitAny: the field's type belongs to `mysql2`, which may not be installed.
  readonly typeCast?: boolean | ((field: any, next: () => unknown) => unknown) | undefined
}

/**
 * The defaults of `mysql2`, which override the options of Headrace's pool. The exception is `supportBigNumbers`,
 * without which an integer beyond 2^53 would be rounded.
 */
const defaults = {
  timezone: 'local',
  dateStrings: false,
  supportBigNumbers: true,
  bigNumberStrings: false,
  decimalNumbers: false,
  jsonStrings: false,
  typeCast: true,
  rowsAsArray: false,
  nestTables: false,
}

export async function queryMysql(
  session: OrmSession,
  sql: string,
  params: readonly unknown[],
  options: MysqlConversionOptions & { readonly rowsAsArray?: boolean },
): Promise<MysqlOrmResult> {
  const readOptions = { ...defaults, ...options }
  const values = params.map((value) => value ?? null)
  return session.query<'mysql'>(sql, values.flat().some(isDate) ? await withDatesAsText(values, readOptions.timezone) : values, readOptions)
}

async function withDatesAsText(values: readonly unknown[], timezone: string | undefined): Promise<unknown[]> {
  const { default: mysql } = await import('mysql2')
  const convert = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(convert)
    // An invalid date is left to the engine, which refuses it by name.
    return isDate(value) && !Number.isNaN(value.getTime()) ? mysql.format('?', [value], false, timezone).slice(1, -1) : value
  }
  return values.map(convert)
}
