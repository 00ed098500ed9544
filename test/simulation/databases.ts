/**
 * The location of a database of the simulated app. A layout assigns one location to the counters and one to the rows
 * that record each increment. In the layout 'one-server', both are in one database, which is the home of several nodes.
 * In all other layouts, the app has one node, and its home is a SQLite file.
 */
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'

type DatabaseLocation = 'home' | 'other' | 'file'

export const layouts = {
  'one-server': { counters: 'home', steps: 'home' },
  'two-servers': { counters: 'home', steps: 'other' },
  'two-files': { counters: 'file', steps: 'file' },
  'file-and-server': { counters: 'file', steps: 'home' },
} as const satisfies Record<string, Readonly<Record<'counters' | 'steps', DatabaseLocation>>>

export type Layout = keyof typeof layouts

export const isShared = (layout: Layout): boolean => layout === 'one-server'

const fileSchemas = {
  counters: 'create table if not exists counter (name text primary key not null, n integer not null)',
  steps: `create table if not exists step
    (place integer primary key not null, id text not null, name text not null, n integer not null, position integer not null);
    create table if not exists effect (place integer primary key not null, run integer not null)`,
}

export function databasesOf(layout: Layout) {
  const { counters: location, steps: stepsLocation } = layouts[layout]
  const databaseAt = (name: 'counters' | 'steps', location: DatabaseLocation) =>
    location === 'file' ? sqlite(name, { schema: fileSchemas[name] }) : postgres(name, { url: `postgres://sim@${location}:5432/${name}` })
  const counters = databaseAt('counters', location)
  return {
    counters,
    steps: isShared(layout) ? counters : databaseAt('steps', stepsLocation),
    home: location === 'file' ? counters : undefined,
  }
}
