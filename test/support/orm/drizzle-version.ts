/** Tells a test file which version of Drizzle it runs against. See test/support/drizzle-1.ts. */
import * as drizzle from 'drizzle-orm'

export const isDrizzle1 = 'defineRelations' in drizzle
