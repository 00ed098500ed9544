import { postgres } from 'headrace/postgres'
import pg from 'pg'
import { type Server, startPostgres } from '../../test/support/dev-servers/servers.ts'
import { accounts, buyerOf, buyers, plenty, postgresSchema } from '../embedded/shop.ts'

/** Starts a private PostgreSQL server with the shop's tables, and with enough stock and money for any benchmark. */
export async function newPostgres(): Promise<Server> {
  const server = await startPostgres({ args: ['-c', 'shared_buffers=256MB', '-c', 'max_wal_size=4GB'] })
  try {
    await fillShop(server.url)
    return server
  } catch (error) {
    await server.stop()
    throw error
  }
}

/** Creates the shop's tables in an empty database, and fills them with enough stock and money for any benchmark. */
export async function fillShop(url: string): Promise<void> {
  const participant = await postgres('shop', { url, schema: postgresSchema }).connect()
  await participant.migrate()
  await participant.close()
  const client = new pg.Client(url)
  await client.connect()
  await client.query(`create table outcome (id text primary key, body text not null)`)
  await client.query(`insert into stock values ('hot', ${plenty})`)
  await client.query(`insert into wallet select name, ${plenty} from unnest($1::text[]) as name`, [
    Array.from({ length: buyers }, (_, index) => buyerOf(index)),
  ])
  await client.query(`insert into account select number, ${plenty} from generate_series(0, ${accounts - 1}) as number`)
  await client.query('vacuum analyze')
  await client.end()
}
