/**
 * Defines the tables of a home in PostgreSQL (`src/home/postgres`). The migration creates them in every database. They
 * stay empty in a database that is not a home.
 *
 * - headrace_home: a single row that records the current owner, and the position up to which a log has been read. Every
 *   commit of home updates this row.
 * - headrace_outcome_3 to 7: command ids and outcomes, in five tables that are used in rotation. Tables 0 to 2 belong
 *   to version 1, and are read until their outcomes have expired.
 * - headrace_id_page: a second copy of the fingerprints of those ids, which a new owner can load quickly.
 * - headrace_command, headrace_blocked_key, headrace_dead_letter, headrace_event: waiting commands, blocked keys, dead
 *   letters and unpublished events.
 * - headrace_follow_up: the commands that other commands have sent, until they are applied.
 * - headrace_node: the nodes that share this home, and their heartbeats.
 * - headrace_stale: the cached query results that the latest batches invalidated.
 */

/** Expired outcomes are removed by emptying a whole table. */
export const outcomeTables = Array.from({ length: 8 }, (_, table) => `headrace_outcome_${table}`)
/**
 * The number of the first outcome table whose primary key starts with a *locator*, a number that contains a hash of the
 * command id. The tables with lower numbers belong to version 1, and are indexed by command id.
 */
export const firstLocatedTable = 3
export const idPageTable = 'headrace_id_page'

const tablesOfVersion1 = outcomeTables.slice(0, firstLocatedTable)
const locatedTables = outcomeTables.slice(firstLocatedTable)
const outcomePrivileges = ['select', 'insert', 'delete', 'truncate'] as const
const readWritePrivileges = ['select', 'insert', 'update', 'delete'] as const

export const homeTablePrivilegesV1: Readonly<Record<string, readonly string[]>> = {
  headrace_home: ['select', 'insert', 'update'],
  ...Object.fromEntries(tablesOfVersion1.map((table) => [table, outcomePrivileges])),
  headrace_command: readWritePrivileges,
  headrace_blocked_key: readWritePrivileges,
  headrace_dead_letter: ['select', 'insert', 'delete'],
  headrace_event: ['select', 'insert', 'delete'],
  headrace_node: readWritePrivileges,
  headrace_stale: ['select', 'insert', 'update'],
}

export const homeTablePrivileges: Readonly<Record<string, readonly string[]>> = {
  ...homeTablePrivilegesV1,
  ...Object.fromEntries(locatedTables.map((table) => [table, outcomePrivileges])),
  [idPageTable]: ['select', 'insert', 'delete'],
  headrace_follow_up: readWritePrivileges,
}

const outcomeTable = (name: string): string => `create table if not exists ${name} (
  id text collate "C" primary key,
  status text not null,
  digest text not null,
  body text not null,
  position bigint not null,
  at bigint not null
);`

/** The part of migration step 1 that creates the tables of home. */
export const homeTablesSql = `
-- The current owner of the home in this database, and its latest batch and position.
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

-- Command ids and their outcomes. The tables are used in rotation, and each is emptied as a whole.
${tablesOfVersion1.map(outcomeTable).join('\n')}

-- Commands that are waiting to be applied.
create table if not exists headrace_command (
  position bigint primary key,
  id text collate "C" not null unique,
  key text collate "C" not null,
  parked boolean not null,
  digest text not null,
  units bigint not null,
  entry text not null
);
-- Check first, because CREATE INDEX blocks writes to its table until the migration ends, even if the index exists.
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

-- The nodes that share this home, and their heartbeats.
create table if not exists headrace_node (
  name text collate "C" primary key,
  life text not null,
  joined bigint not null,
  beat bigint not null,
  beat_at timestamptz not null,
  draining boolean not null,
  about text not null
) with (fillfactor = 50);

-- The cached query results that each recent batch invalidated. The rows are reused in rotation.
create table if not exists headrace_stale (
  place int primary key,
  batch bigint not null,
  keys text not null
) with (fillfactor = 50);
`

const locatedTable = (name: string): string => `create table ${name} (
  locator bigint not null,
  position bigint not null,
  at bigint not null,
  id text not null,
  status text not null,
  digest text not null,
  body text not null,
  primary key (locator, position)
);`

/**
 * The first part of migration step 2. Creates partial indexes that find the few relevant rows in a large backlog. The
 * `+ 0` in the index expressions prevents the planner from using the primary key instead. The step locks tables in the
 * same order in which a batch writes them, with headrace_home last.
 */
export const backlogIndexesSql = `
-- These indexes find commands that are not parked, dead letters that block their key, and dead events.
create index headrace_command_ready on headrace_command ((position + 0)) where not parked;
create index headrace_dead_letter_blocking on headrace_dead_letter (key, position) where blocks;
create index headrace_event_dead on headrace_event ((n + 0)) where substr(event, 1, 11) = '{"refusal":';
`

/** Returns PL/pgSQL that gives new tables the owner and the privileges of the table `model`. */
const copyAccessSql = (model: string, tables: readonly string[]): string => `declare
  model oid := '${model}'::regclass;
  tables text := '${tables.join(', ')}';
  given record;
begin
  for given in
    select privilege_type, case grantee when 0 then 'public' else grantee::regrole::text end as account
    from pg_class, aclexplode(relacl) where oid = model and grantee <> relowner
  loop
    execute format('grant %s on %s to %s', given.privilege_type, tables, given.account);
  end loop;
  for given in
    select name, relowner::regrole::text as account from pg_class, unnest(string_to_array(tables, ', ')) as name
    where oid = model and relowner <> (select oid from pg_roles where rolname = current_user)
  loop
    begin
      execute format('alter table %I owner to %s', given.name, given.account);
    exception when insufficient_privilege then execute format('grant all on %I to %s', given.name, given.account);
    end;
  end loop;
end;`

/** The second part of migration step 2. Creates outcome tables 3 to 7, and the table of id fingerprints. */
export const locatedOutcomesSql = `
-- Command outcomes. The locator combines the time of the write with a fingerprint of the command id.
${locatedTables.map(locatedTable).join('\n')}

-- A second copy of the id fingerprints, in pages that a new owner can load quickly. Fingerprints are random, so they do not compress.
create table ${idPageTable} (
  outcome_table int not null,
  segment int not null,
  part int not null,
  next int not null,
  crc bigint not null,
  fingerprints text not null,
  primary key (outcome_table, segment, part)
);
alter table ${idPageTable} alter fingerprints set storage external;

-- Give the new tables the same owner and privileges as the older outcome tables.
${copyAccessSql('headrace_outcome_0', [...locatedTables, idPageTable])}

-- This constraint stops a running node of version 1 from taking over from a newer owner.
-- Such a node would not read the new outcome tables, and would apply their commands a second time.
alter table headrace_home add column newer_owner text, add constraint headrace_home_needs_newer_headrace check (newer_owner = owner);
`

/** Migration step 4. Creates the table of follow-ups. */
export const followUpsSql = `
-- Follow-ups, by the time at which they are due. A follow-up without a due time has been accepted as a command.
create table headrace_follow_up (
  number bigint primary key,
  lane text collate "C" not null,
  due bigint,
  name text collate "C",
  command text not null,
  body text not null
-- Dead tuples accumulate where index scans begin. By default, vacuum ignores them while they are few compared with the timers.
) with (vacuum_index_cleanup = on, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
-- The expression keeps the planner from scanning this whole index for a number, when it believes that the table is empty.
create index headrace_follow_up_due on headrace_follow_up (lane, due, (number + 0));
create unique index headrace_follow_up_name on headrace_follow_up (name) where name is not null;
${copyAccessSql('headrace_command', ['headrace_follow_up'])}

-- The state of the app's schedules, and the copy of this database in which perform may be called.
alter table headrace_home add column schedules text, add column location text;
`
