/** Runs an ORM's statement as the `better-sqlite3` driver would: blobs are Buffers, and a violation has that driver's `code`. */
import type { SqliteOrmResult } from '../../databases/orm-contract.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'
import type { OrmSession } from './session.ts'

/** The kinds of constraint, by SQLite's extended result code. */
const constraints = new Map<unknown, string>([
  [275, 'CHECK'],
  [787, 'FOREIGNKEY'],
  [1299, 'NOTNULL'],
  [1555, 'PRIMARYKEY'],
  [1811, 'TRIGGER'],
  [2067, 'UNIQUE'],
])

export async function querySqlite(
  session: OrmSession,
  sql: string,
  params: readonly unknown[],
  options?: { readonly readBigInts: boolean },
): Promise<SqliteOrmResult> {
  const result = await session.query<'sqlite'>(sql, params, options).catch((error: unknown) => {
    const constraint = constraints.get(fieldOf(error, 'errcode'))
    throw constraint === undefined ? error : Object.assign(error as Error, { code: `SQLITE_CONSTRAINT_${constraint}` })
  })
  const rows = result.rows.map((row) =>
    row.map((value) => (value instanceof Uint8Array ? Buffer.from(value.buffer, value.byteOffset, value.byteLength) : value)),
  )
  return { ...result, rows }
}
