/**
 * Defines Headrace's tables in a SQLite home and in the app's other SQLite files, as migration steps
 * (`connections/migration-steps.ts`). A change to the format of any text that home stores also needs a step. A change
 * to the file marker (last-batch-marker.ts) needs one step for home and one for the other files.
 */
import type { Tables, VersionRecord } from '../../connections/migration-steps.ts'

/** Precedes the version in the marker's `format`. wal-check.ts searches WAL pages for it to recognize Headrace's commits. */
export const markerSignature = 'headrace-mark-'

const markerOfVersion1 = `create table headrace_home (
  one integer primary key check (one = 1),
  format text not null,
  home text not null,
  name text not null,
  epoch integer not null,
  batch integer not null,
  moved integer not null,
  position integer,
  open_ms integer,
  open integer,
  tried integer,
  queue text,
  crc integer not null
);`

const recordsOfVersion1 = `
create table headrace_command (
  position integer primary key,
  key text not null,
  parked integer not null,
  entry text not null,
  crc integer not null
);
create index headrace_command_parked on headrace_command (key, position) where parked = 1;
create table headrace_blocked_key (key text primary key not null, retry_at integer) without rowid;
create table headrace_outcome (n integer primary key, outcomes text not null, crc integer not null);
create table headrace_id_page (last integer primary key, open_ms integer not null, ids blob not null, crc integer not null);
create table headrace_dead_letter (
  position integer primary key,
  key text not null,
  blocks integer not null,
  letter text not null,
  crc integer not null
);
create table headrace_event (n integer primary key, event text not null, crc integer not null);
create table headrace_redo (n integer primary key, batch integer not null, name text not null, changes blob not null, crc integer not null);
create table headrace_member (name text primary key not null, has integer not null) without rowid;
create table headrace_decision (
  gid text primary key not null,
  verdict text not null check (verdict in ('commit', 'abort')),
  participants text not null,
  decided_at integer not null
) without rowid;
create table headrace_place (name text primary key not null, file text) without rowid;`

/** Partial indexes that find a few rows among many: commands that are not parked, dead letters that block a key, and dead events. */
const waitingIndexes = `
create index headrace_command_ready on headrace_command (position) where parked = 0;
create index headrace_dead_letter_blocking on headrace_dead_letter (key) where blocks = 1;
create index headrace_event_dead on headrace_event (n) where substr(event, 1, 11) = '{"refusal":';`

const followUpTables = `
create table headrace_follow_up (
  number integer primary key,
  lane text not null,
  due integer,
  name text,
  command text not null,
  body text not null,
  crc integer not null
);
create index headrace_follow_up_due on headrace_follow_up (lane, due);
create unique index headrace_follow_up_name on headrace_follow_up (name) where name is not null;
create table headrace_follow_up_state (name text primary key not null, value text not null, crc integer not null) without rowid;`

/** A new file gets its version when its marker is inserted. */
const versionInMarker: VersionRecord = {
  table: 'headrace_home',
  read: `(select substr(format, ${markerSignature.length + 1}) + 0 from headrace_home)`,
  write: (version) => `update headrace_home set format = '${markerSignature}${version}';`,
}

export const homeTables: Tables = {
  name: 'the tables of home',
  steps: [
    { version: 1, sql: markerOfVersion1 + recordsOfVersion1 },
    // From version 2 on, new pages of ids store longer fingerprints (records/id-pages.ts).
    { version: 2, sql: `alter table headrace_id_page add column bits integer;${waitingIndexes}` },
    {
      version: 3,
      sql: 'create table headrace_position (one integer primary key check (one = 1), positions text not null, crc integer not null);',
    },
    { version: 4, sql: followUpTables },
  ],
  record: versionInMarker,
  newerCode: 'data-version',
}

/** Returns the names of the tables that a home has at this version. */
export const homeTableNames = (version = Number.POSITIVE_INFINITY): string[] =>
  homeTables.steps.flatMap((step) => (step.version > version ? [] : (step.sql.match(/(?<=create table )\w+/g) ?? [])))

/** Headrace's tables in a SQLite file other than home. */
export const secondaryTables: Tables = {
  name: 'the tables of Headrace',
  steps: [{ version: 1, sql: markerOfVersion1 }],
  record: versionInMarker,
  newerCode: 'data-version',
}
