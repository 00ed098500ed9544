/** Starts the auction example as a test app, on the shared PostgreSQL server. */
import { readFileSync } from 'node:fs'
import pg from 'pg'
import type { App } from '../../src/entries/index.ts'
import { createTestApp, type TestApp, type TestAppOptions } from '../../src/tools/testing/test-app.ts'
import { afterTest } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

export const uuidOf = (number: number): string => `00000000-0000-4000-8000-${String(number).padStart(12, '0')}`

export async function createAuctionTables(url: string): Promise<void> {
  const client = new pg.Client(url)
  await client.connect()
  try {
    await client.query(readFileSync(new URL('../../examples/auction/schema.sql', import.meta.url), 'utf8'))
  } finally {
    await client.end()
  }
}

export async function startAuction(definition: App, options: TestAppOptions = {}): Promise<TestApp> {
  const app = await createTestApp(definition, {
    ...options,
    servers: { postgres: await newDatabase('postgres') },
    migrate: createAuctionTables,
  })
  afterTest(() => app.stop())
  return app
}
