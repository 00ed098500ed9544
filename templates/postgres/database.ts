import { postgres } from 'headrace/postgres'

// `npm run migrate` runs the whole schema each time, and the tests run it on SQLite unless TEST_POSTGRES_URL is set.
export const shop = postgres('shop', {
  url: process.env.DATABASE_URL ?? 'postgres://localhost/my-shop',
  schema: `
    create table if not exists stock (sku text primary key not null, units bigint not null);
    create table if not exists orders (number bigint primary key, sku text not null, buyer text not null, units bigint not null)`,
})
