/** Builds a `Database` that hands each call to one function, for the wrappers that track, delay or refuse calls. */
import type { Database } from '../contract.ts'

type Interceptor = (method: keyof Database, args: readonly unknown[]) => Promise<unknown>

export function interceptCalls(intercept: Interceptor): Database {
  const methodOf =
    (method: keyof Database) =>
    (...args: unknown[]): Promise<never> =>
      intercept(method, args) as Promise<never>
  return {
    sql: methodOf('sql'),
    run: methodOf('run'),
    selectIn: methodOf('selectIn'),
    insertMany: methodOf('insertMany'),
    updateMany: methodOf('updateMany'),
    addMany: methodOf('addMany'),
    upsertMany: methodOf('upsertMany'),
    deleteIn: methodOf('deleteIn'),
  }
}

export const forwardCall = (database: Database, method: keyof Database, args: readonly unknown[]): Promise<unknown> =>
  Reflect.apply(database[method], database, args)
