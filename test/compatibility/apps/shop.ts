/**
 * An app that uses only the API of the first release. Every release has generated its stored test data with this file,
 * and every build must start this app on that data. Never adapt this file to a newer API.
 *
 * The environment variables STOCK and ORDERS specify the two databases. Each is a URL, or the name of a SQLite file.
 */
import { join } from 'node:path'
import { accept, command, type DatabaseHandle, defineApp, query, reject } from 'headrace'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { sqlite, sqliteQueue } from 'headrace/sqlite'
import { z } from 'zod'

type Environment = Readonly<Record<string, string | undefined>>

// The id column is not unique, so an order that is applied twice shows up as a duplicate row.
const schema = `
  create table if not exists moves (position bigint primary key not null, sku varchar(64) not null, units bigint not null);
  create table if not exists orders (position bigint primary key not null, id varchar(128) not null, tenant varchar(64) not null)`

function databaseAt(name: string, place: string): DatabaseHandle {
  if (place.startsWith('postgres:')) return postgres(name, { url: place, schema })
  return place.startsWith('mysql:') ? mysql(name, { url: place, schema }) : sqlite(place, { schema })
}

/** Defines the shop app. The handler calls `before` with the id of each order, and the order fails if `before` throws. */
export function shop(environment: Environment, options: object = {}, before: (id: string) => unknown = () => null) {
  const { STOCK = 'shop', ORDERS = STOCK, HOME_DATABASE, HEADRACE_DATA_DIR: dataDir = 'data' } = environment
  const stock = databaseAt('stock', STOCK)
  const orders = ORDERS === STOCK ? stock : databaseAt('orders', ORDERS)
  const input = z.object({ sku: z.string(), units: z.int(), note: z.string().optional() })
  const ordering = (name: string, retries: number, onDeadLetter: 'skip' | 'block') =>
    command(name, {
      input,
      key: ({ sku }) => sku,
      databases: { stock, orders },
      retries,
      onDeadLetter,
      async run({ id, tenant, position, input: { sku, units }, databases }) {
        await before(id)
        const moves = await databases.stock.selectIn<{ units: number }>('moves', 'sku', [sku])
        const left = moves.reduce((sum, move) => sum + Number(move.units), 10) - units
        if (left < 0) return reject('sold-out')
        await databases.stock.insertMany('moves', [{ position, sku, units: -units }])
        await databases.orders.insertMany('orders', [{ position, id, tenant }])
        return accept({ left }, { emit: [{ topic: 'placed', message: { id } }] })
      },
    })
  const commands = {
    buy: ordering('order.buy', 0, 'block'),
    gift: ordering('order.gift', 0, 'skip'),
    book: ordering('order.book', 9, 'skip'),
  }
  const all = query('order.all', {
    input: z.object({}),
    databases: { stock, orders },
    load: async (_, databases) => ({
      orders: (await databases.orders.sql`select id from orders order by position`).map(({ id }) => id),
      moves: (await databases.stock.sql`select position from moves`).length,
    }),
  })
  const app = defineApp({
    name: 'shop',
    dataDir,
    commands: Object.values(commands),
    queries: [all],
    events: { topics: { placed: { partitions: 1 } }, queue: sqliteQueue({ file: join(dataDir, 'events.queue') }) },
    ...(HOME_DATABASE === undefined ? {} : { home: HOME_DATABASE === 'stock' ? stock : orders }),
    ...options,
  })
  return { app, ...commands, all }
}
