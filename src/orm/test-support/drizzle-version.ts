import * as drizzle from 'drizzle-orm'

/** Whether this run of a test file uses Drizzle 1.0. See test/support/drizzle-1.ts. */
export const isDrizzle1 = 'defineRelations' in drizzle
