/** The tables on which the tests compare an ORM with its own driver, as SQL and as a Drizzle schema for each engine. */
import * as drizzle from 'drizzle-orm'
import * as my from 'drizzle-orm/mysql-core'
import * as pg from 'drizzle-orm/pg-core'
import * as lite from 'drizzle-orm/sqlite-core'
import { isDrizzle1 } from './drizzle-version.ts'
import type { Untyped } from './shop.ts'

export const blogSql = {
  postgres: `
    create type state as enum ('draft', 'live');
    create table author (id serial primary key, name text not null constraint author_name_key unique);
    create table post (id serial primary key, author_id int references author, title text, state state, meta jsonb, tags text[],
      states state[], price numeric(10, 2), views bigint, is_top boolean, cover bytea, day date, at timestamp(3), zoned timestamptz,
      takes interval)`,
  mysql: `
    create table author (id int auto_increment primary key, name varchar(40) not null, constraint author_name_key unique (name));
    create table post (id int auto_increment primary key, author_id int references author (id), title text, state enum('draft', 'live'),
      meta json, tags json, price decimal(10, 2), views bigint, is_top boolean, cover blob, day date, at datetime(3), zoned timestamp(3) null)`,
  sqlite: `
    create table author (id integer primary key, name text not null constraint author_name_key unique);
    create table post (id integer primary key, author_id int references author, title text, state text, meta text, tags text,
      price numeric, views integer, is_top integer, cover blob, day text, at integer, zoned integer)`,
}

// In Drizzle 1.0 the casing belongs to a table. Before, it was an option of the client.
const pgTable: typeof pg.pgTable = isDrizzle1 ? (pg as Untyped).snakeCase.table : pg.pgTable
const mysqlTable: typeof my.mysqlTable = isDrizzle1 ? (my as Untyped).snakeCase.table : my.mysqlTable
const sqliteTable: typeof lite.sqliteTable = isDrizzle1 ? (lite as Untyped).snakeCase.table : lite.sqliteTable

const states = ['draft', 'live'] as const
const bytes = (type: string) => ({ dataType: () => type })

function postgresTables() {
  const state = pg.pgEnum('state', states)
  const author = pgTable('author', { id: pg.serial().primaryKey(), name: pg.text().notNull() })
  const post = pgTable('post', {
    id: pg.serial().primaryKey(),
    authorId: pg.integer(),
    title: pg.text(),
    state: state(),
    meta: pg.jsonb(),
    tags: pg.text().array(),
    states: state().array(),
    price: pg.numeric(),
    views: pg.bigint({ mode: 'bigint' }),
    isTop: pg.boolean(),
    cover: pg.customType<{ data: Buffer }>(bytes('bytea'))(),
    day: pg.date(),
    at: pg.timestamp(),
    zoned: pg.timestamp({ withTimezone: true }),
    takes: pg.interval(),
  })
  return { author, post }
}

function mysqlTables() {
  const author = mysqlTable('author', { id: my.int().autoincrement().primaryKey(), name: my.text().notNull() })
  const post = mysqlTable('post', {
    id: my.int().autoincrement().primaryKey(),
    authorId: my.int(),
    title: my.text(),
    state: my.mysqlEnum(states),
    meta: my.json(),
    tags: my.json(),
    price: my.decimal(),
    views: my.bigint({ mode: 'bigint' }),
    isTop: my.boolean(),
    cover: my.customType<{ data: Buffer }>(bytes('blob'))(),
    day: my.date({ mode: 'string' }),
    at: my.datetime(),
    zoned: my.timestamp(),
  })
  return { author, post }
}

function sqliteTables() {
  const author = sqliteTable('author', { id: lite.integer().primaryKey(), name: lite.text().notNull() })
  const post = sqliteTable('post', {
    id: lite.integer().primaryKey(),
    authorId: lite.integer(),
    title: lite.text(),
    state: lite.text({ enum: states }),
    meta: lite.text({ mode: 'json' }),
    tags: lite.text({ mode: 'json' }),
    price: lite.numeric(),
    views: lite.integer(),
    isTop: lite.integer({ mode: 'boolean' }),
    cover: lite.blob({ mode: 'buffer' }),
    day: lite.text(),
    at: lite.integer({ mode: 'timestamp_ms' }),
    zoned: lite.integer({ mode: 'timestamp' }),
  })
  return { author, post }
}

type Tables = ReturnType<typeof postgresTables>

/** Returns the tables for an engine. They have the types of the PostgreSQL tables, so that one test can run on every engine. */
export const blogTables = (engine: keyof typeof blogSql) =>
  ({ postgres: postgresTables, mysql: mysqlTables, sqlite: sqliteTables })[engine]() as Tables

/** Returns the options of a client for the tables and their relations. They have the type of the options for Drizzle 0.x. */
export const blogOptions = (tables: Tables): ReturnType<typeof optionsIn0> => (isDrizzle1 ? optionsIn1(tables) : optionsIn0(tables))

function optionsIn0({ author, post }: Tables) {
  const schema = {
    author,
    post,
    authorRelations: drizzle.relations(author, ({ many }) => ({ posts: many(post) })),
    postRelations: drizzle.relations(post, ({ one }) => ({ author: one(author, { fields: [post.authorId], references: [author.id] }) })),
  }
  return { schema, casing: 'snake_case', mode: 'planetscale' } as const
}

const optionsIn1 = (tables: Tables): Untyped => ({
  relations: (drizzle as Untyped).defineRelations(tables, (r: Untyped) => ({
    author: { posts: r.many.post() },
    post: { author: r.one.author({ from: r.post.authorId, to: r.author.id }) },
  })),
})
