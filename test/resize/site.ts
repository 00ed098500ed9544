/** Sets up the database of a test of `headrace partitions`. */
import pg from 'pg'
import { postgres } from '../../src/databases/postgres/database.ts'
import { onFinished } from '../support/concurrent.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { schema } from './ledger.ts'

export interface Site {
  readonly url: string
  rows<Row = Record<string, unknown>>(text: string, values?: unknown[]): Promise<Row[]>
}

/** Creates the tables of the ledger, but no home. */
export async function newSite(given?: string): Promise<Site> {
  const url = given ?? (await newDatabase('postgres'))
  const participant = await postgres('ledger', { url, schema }).connect()
  await participant.migrate()
  await participant.close()
  const client = new pg.Client(url)
  await client.connect()
  onFinished(() => client.end())
  return { url, rows: async (text, values) => (await client.query(text, values)).rows }
}
