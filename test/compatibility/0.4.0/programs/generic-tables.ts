/** Functions that work on any table. Only their types matter. */
import type { Table, TableKey, TableReader, TableReaders, TableWriter, TableWriters } from 'headrace'

interface Bid {
  id: number
  cents?: number | undefined
}
type Equal<R> = { readonly [Column in keyof R]?: NonNullable<R[Column]> }

export const search = <R extends Bid>(rows: TableReader<R, 'id'>, where: Equal<R>) => rows.find(where)
export const searchAll = (rows: TableReader<Bid, 'id'>, wheres: Equal<Bid>[]): Promise<Bid[]>[] => wheres.map(rows.find, rows)
export const change = <R extends Bid>(rows: TableWriter<R, 'id'>, key: TableKey<R, 'id'>, changes: Partial<R>) => rows.update(key, changes)
export const writerOf = <R extends Bid>({ rows }: TableWriters<{ rows: Table<R, 'id'> }>): TableWriter<R, 'id'> => rows
export const read = <R, Key extends keyof R>({ rows }: TableReaders<{ rows: Table<R, Key> }>, key: TableKey<R, Key>): Promise<R | null> =>
  rows.get(key)
export const fakeFind: TableReader<Bid, 'id'>['find'] = async (where) => (where.id === 1 ? [{ id: 1 }] : [])
