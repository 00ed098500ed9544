import { sqlite } from 'headrace/sqlite'

// The file is data/shop.sqlite. Each step runs once: to change a table, add a step at the end.
export const shop = sqlite('shop', {
  schema: [
    'create table stock (sku text primary key not null, units integer not null)',
    'create table orders (number integer primary key, sku text not null, buyer text not null, units integer not null)',
  ],
})
