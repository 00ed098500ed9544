/**
 * The locations of the databases of the simulated app. A layout assigns one location to the counters, which the queries
 * read, and one to the rows that record each increment. If home is on the server 'home', the app runs on several nodes.
 * If home is a SQLite file, the app has one node.
 */
import { postgres } from '../../dist/entries/postgres.js'
import { sqlite } from '../../dist/entries/sqlite.js'

type DatabaseLocation = 'home' | 'other' | 'third' | 'file'

export const layouts = {
  'one-server': { home: 'home', counters: 'home', steps: 'home' },
  'home-and-server': { home: 'home', counters: 'other', steps: 'home' },
  // No command uses home's database.
  'home-and-two-servers': { home: 'home', counters: 'other', steps: 'third' },
  'two-servers': { home: 'file', counters: 'home', steps: 'other' },
  'two-files': { home: 'file', counters: 'file', steps: 'file' },
  'file-and-server': { home: 'file', counters: 'file', steps: 'home' },
} as const satisfies Record<string, Readonly<Record<'home' | 'counters' | 'steps', DatabaseLocation>>>

export type Layout = keyof typeof layouts

/** Returns true if several nodes share the home of this layout. */
export const isShared = (layout: Layout): boolean => layouts[layout].home !== 'file'

/** Returns the names of the layout's servers other than 'home'. */
export const otherServersOf = (layout: Layout): string[] =>
  Object.values(layouts[layout]).filter((location) => location !== 'home' && location !== 'file')

/** Returns the location of the app's database with this name. */
export const serverOf = (layout: Layout, database: string): string => layouts[layout][database as 'home' | 'counters' | 'steps']

const fileSchemas = {
  counters: 'create table if not exists counter (name text primary key not null, n integer not null)',
  steps: `create table if not exists step
    (place integer primary key not null, id text not null, name text not null, n integer not null, position integer not null);
    create table if not exists effect (place integer primary key not null, run integer not null)`,
}

/** Returns the names of the servers of an app that has one shard for each partition. */
export const shardServersOf = (count: number): string[] => Array.from({ length: count }, (_, n) => (n === 0 ? 'home' : `shard-${n}`))

/** `shards` lists the servers of an app with shards, which has only one database. */
export function databasesOf(layout: Layout, shards?: readonly string[]) {
  if (shards !== undefined) {
    const counters = postgres('counters', { urls: shards.map((server) => `postgres://sim@${server}:5432/counters`) })
    return { counters, steps: counters, home: undefined }
  }
  const at = layouts[layout]
  const onServer = (name: string, server: string) => postgres(name, { url: `postgres://sim@${server}:5432/${name}` })
  const databaseOf = (name: 'counters' | 'steps') =>
    at[name] === 'file' ? sqlite(name, { schema: fileSchemas[name] }) : onServer(name, at[name])
  const counters = databaseOf('counters')
  if (layout === 'one-server') return { counters, steps: counters, home: undefined }
  const steps = databaseOf('steps')
  if (isShared(layout)) return { counters, steps, home: at.steps === 'home' ? steps : onServer('home', 'home') }
  return { counters, steps, home: at.counters === 'file' ? counters : undefined }
}
