/**
 * The tables of a home in PostgreSQL (`src/home/postgres`). Migration makes them
 * in every database: one that is not home leaves them empty.
 *
 * - headrace_home: one row, which says who owns home. Every commit of home changes it.
 * - headrace_outcome_0 to 2: ids and outcomes, in three tables that are used in turn.
 * - headrace_command, headrace_blocked_key, headrace_dead_letter, headrace_event:
 *   what waits.
 * - headrace_node: the nodes that share home, and their signs of life.
 * - headrace_stale: which cached answers the last batches made old.
 */

/** The tables of outcomes, which are emptied whole. */
export const outcomeTables = ['headrace_outcome_0', 'headrace_outcome_1', 'headrace_outcome_2'] as const

const all = ['select', 'insert', 'update', 'delete'] as const

/** What the account of the app needs on each. */
export const homeTableRights: Readonly<Record<string, readonly string[]>> = {
  headrace_home: ['select', 'insert', 'update'],
  ...Object.fromEntries(outcomeTables.map((table) => [table, ['select', 'insert', 'delete', 'truncate']])),
  headrace_command: all,
  headrace_blocked_key: all,
  headrace_dead_letter: ['select', 'insert', 'delete'],
  headrace_event: ['select', 'insert', 'delete'],
  headrace_node: all,
  headrace_stale: ['select', 'insert', 'update'],
}

const outcomeTable = (name: string): string => `create table if not exists ${name} (
  id text collate "C" primary key,
  status text not null,
  digest text not null,
  body text not null,
  position bigint not null,
  at bigint not null
);`

/** A part of step 1: changes are further steps in `tables.ts`. */
export const homeTablesSql = `
-- Who owns a home in this database, and how far it is.
create table if not exists headrace_home (
  one boolean primary key default true check (one),
  app text not null,
  identity text not null,
  secret text not null,
  node text not null,
  owner text not null,
  epoch bigint not null,
  batch bigint not null,
  position bigint not null,
  open_ms bigint not null,
  turns text not null,
  tried bigint,
  closed boolean not null,
  successor text,
  queue text
) with (fillfactor = 50);

-- Ids and outcomes, in tables that are used in turn and emptied whole.
${outcomeTables.map(outcomeTable).join('\n')}

-- Commands that wait.
create table if not exists headrace_command (
  position bigint primary key,
  id text collate "C" not null unique,
  key text collate "C" not null,
  parked boolean not null,
  digest text not null,
  units bigint not null,
  entry text not null
);
-- CREATE INDEX blocks writes to its table until the migration ends, also when the index exists.
do $index$ begin
  if to_regclass(format('%I.headrace_command_parked', current_schema())) is null then
    create index if not exists headrace_command_parked on headrace_command (key, position) where parked;
  end if;
end $index$;
create table if not exists headrace_blocked_key (
  key text collate "C" primary key,
  retry_at bigint
);
create table if not exists headrace_dead_letter (
  position bigint primary key,
  key text collate "C" not null,
  blocks boolean not null,
  letter text not null
);
create table if not exists headrace_event (
  n bigint primary key,
  event text not null
);

-- The nodes that share home, and their signs of life.
create table if not exists headrace_node (
  name text collate "C" primary key,
  life text not null,
  joined bigint not null,
  beat bigint not null,
  beat_at timestamptz not null,
  draining boolean not null,
  about text not null
) with (fillfactor = 50);

-- Which cached answers a batch made old; the places are used in turn.
create table if not exists headrace_stale (
  place int primary key,
  batch bigint not null,
  keys text not null
) with (fillfactor = 50);
`
