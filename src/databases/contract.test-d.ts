import { expectTypeOf, test } from 'vitest'
import type { Database, InsertOptions, Row, SqlValue } from './contract.ts'

declare const database: Database
declare const options: InsertOptions

test('a database method resolves with rows if returning is set, and with a count otherwise', async () => {
  expectTypeOf(await database.insertMany('sale', [], options)).toEqualTypeOf<number>()
  expectTypeOf(await database.upsertMany('sale', 'code', [], { insertOnly: ['at'] })).toEqualTypeOf<number>()
  expectTypeOf(await database.insertMany('sale', [], { returning: ['id'] })).toEqualTypeOf<Row[]>()
  expectTypeOf(await database.insertMany<{ id: number }>('sale', [], { returning: ['id'] })).toEqualTypeOf<{ id: number }[]>()
  expectTypeOf(await database.insertMany('sale', [], { ...options, returning: ['id'] })).toEqualTypeOf<(Row | null)[]>()
  expectTypeOf(await database.upsertMany<{ id: string }>('sale', 'code', [], { returning: ['id'] })).toEqualTypeOf<{ id: string }[]>()
  // @ts-expect-error The row has no such column.
  await database.insertMany<{ id: number }>('sale', [], { returning: ['di'] })
})

test('sql accepts only values and lists of values', async () => {
  expectTypeOf(await database.sql<{ id: number }>`${1} ${['a', 2]} ${[]}`).toEqualTypeOf<{ id: number }[]>()
  // @ts-expect-error No value.
  await database.sql`${undefined}`
  // @ts-expect-error No list of values.
  await database.sql`${[{}]}`
})

test('an implementation that supports neither lists nor returning still satisfies the Database type', () => {
  const note = (_: readonly SqlValue[]): Promise<never[]> => Promise.resolve([])
  const counting: Database = {
    ...database,
    sql: (_text, ...values) => note(values),
    insertMany: async (_table, rows, options) => (options?.onConflict === 'ignore' ? 0 : rows.length),
    upsertMany: (table, key, rows, options) => database.upsertMany(table, key, rows, options),
  }
  const spelled: Database = {
    ...counting,
    sql: <R>(_text: TemplateStringsArray, ...values: readonly SqlValue[]): Promise<R[]> => note(values),
    insertMany: async (_table: string, _rows: readonly Row[], _options?: InsertOptions): Promise<number> => 0,
  }
  expectTypeOf<Awaited<ReturnType<typeof spelled.insertMany>>>().toEqualTypeOf<number>()
})
