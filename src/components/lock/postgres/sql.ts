/**
 * The lock protocol, implemented as PostgreSQL functions. Each call except an extension first locks the row of its key,
 * so these calls run one at a time per key. Batched calls run in one transaction, sorted by key.
 *
 * A waiting client has one listening session, which holds an advisory lock on the client's number. If another session
 * can acquire that advisory lock, the client has stopped listening, and its waiter is skipped. (`NOTIFY` does not
 * report whether a session is listening.) `NOTIFY` is delivered at commit, so a woken waiter sees the change that woke
 * it. A client without a session has the number 0. It polls, and counts as alive until the end of its wait.
 *
 * All times come from the server's clock. A token is the server's time in microseconds, or the last token plus one if
 * that is higher.
 */
import { commentRecord, postgresRecord, postgresScript, stepLocks } from '../../../connections/postgres/migration-steps.ts'
import { guardedScript, type SharedTables } from '../../../connections/postgres/queue-and-lock-schema.ts'
import type { Tables, VersionRecord } from '../../../connections/migration-steps.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

/** Returns the lock tables as migration steps (see `connections/migration-steps.ts`). */
export function lockTables(schema: string): Tables {
  const s = quoteIdentifier(schema)
  return {
    name: sharedLocks.name,
    steps: [
      {
        version: 1,
        sql: `
create table if not exists ${s}.headrace_lock (
  key text collate "C" primary key,
  token bigint not null default 0,
  capacity integer not null,
  touched timestamptz not null default clock_timestamp()
);
create table if not exists ${s}.headrace_lock_holder (
  key text collate "C" not null,
  id text collate "C" not null,
  client bigint not null,
  token bigint not null,
  permits integer not null,
  ends timestamptz not null,
  primary key (key, id)
);
create table if not exists ${s}.headrace_lock_waiter (
  key text collate "C" not null,
  seq bigint generated always as identity,
  id text collate "C" not null,
  client bigint not null,
  permits integer not null,
  ttl_ms integer not null,
  deadline timestamptz not null,
  primary key (key, seq),
  unique (key, id)
);
`,
      },
      { version: 2, sql: '' },
    ],
    record: versionRecord(s),
    functions: functions(s),
    remedy: `Run postgresLocksSql('${schema}') in a migration, as the owner of the tables: it upgrades them in place.`,
  }
}

/** Step 2 is recorded in the comment of another table than the other steps. */
function versionRecord(s: string): VersionRecord {
  const [first, other] = [commentRecord(`${s}.headrace_lock`), commentRecord(`${s}.headrace_lock_waiter`)]
  return { ...first, read: `greatest(${first.read}, ${other.read})`, write: (version) => (version === 2 ? other : first).write(version) }
}

/**
 * Returns a SQL script that creates the tables and functions for locks.
 *
 * ```ts
 * await pool.query(postgresLocksSql()) // in a migration
 *
 * const locks = createLocks(postgresLocks({ pool, setUp: false }))
 * ```
 *
 * The script is idempotent, and upgrades older tables. The schema name may contain only letters, digits, underscores,
 * hyphens and spaces.
 */
export function postgresLocksSql(schema = 'public'): string {
  return guardedScript(sharedLocks, schema, postgresScript(lockTables(schema), stepLocks.locks))
}

export const sharedLocks: SharedTables = {
  name: 'the tables of locks',
  table: 'headrace_lock',
  column: 'key',
  option: 'schema',
  lock: stepLocks.locks,
  relations: ['headrace_lock', 'headrace_lock_holder', 'headrace_lock_waiter'],
  usageTables: ['headrace_lock'],
  functions: 'headrace_lock1%',
  sessions: 'headrace-lock:',
  scriptName: 'postgresLocksSql',
  setUpSql: postgresLocksSql,
}

const functions = (s: string): string => `
-- Deletes expired leases, then grants the lock to waiters in order, as long as enough permits are free for the first waiter.
-- The caller must have locked the row of the key.
create or replace function ${s}.headrace_lock1_serve(p_key text, p_durable boolean) returns void language plpgsql as $$
declare
  l ${s}.headrace_lock;
  w ${s}.headrace_lock_waiter;
  stamp timestamptz := clock_timestamp();
  us bigint := (extract(epoch from stamp) * 1000000)::bigint;
  taken bigint;
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  select * into l from ${s}.headrace_lock where key = p_key;
  delete from ${s}.headrace_lock_holder where key = p_key and ends <= stamp;
  select coalesce(sum(permits), 0) into taken from ${s}.headrace_lock_holder where key = p_key;
  loop
    select * into w from ${s}.headrace_lock_waiter where key = p_key order by seq limit 1;
    exit when not found;
    if w.deadline > stamp and (w.client = 0 or not pg_try_advisory_xact_lock_shared(w.client)) then
      exit when taken + w.permits > l.capacity;
      l.token := greatest(l.token + 1, us);
      taken := taken + w.permits;
      insert into ${s}.headrace_lock_holder values (p_key, w.id, w.client, l.token, w.permits, stamp + w.ttl_ms * interval '1 millisecond');
      perform pg_notify('headrace_lock_' || w.client, 'g ' || l.token || ' ' || w.id);
    end if;
    delete from ${s}.headrace_lock_waiter where key = p_key and seq = w.seq;
  end loop;
  update ${s}.headrace_lock set token = l.token, touched = stamp where key = p_key;
end $$;

create or replace function ${s}.headrace_lock1_acquire(
  p_key text, p_id text, p_client bigint, p_permits integer, p_capacity integer, p_ttl_ms integer, p_wait_ms integer, p_floor bigint, p_waiters_max integer, p_durable boolean,
  out state integer, out value bigint, out ms integer, out token_before bigint
) language plpgsql as $$
declare
  l ${s}.headrace_lock;
  mine ${s}.headrace_lock_holder;
  stamp timestamptz;
  taken bigint;
  waiting bigint;
  first_end timestamptz;
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  loop
    select * into l from ${s}.headrace_lock where key = p_key for update;
    exit when found;
    insert into ${s}.headrace_lock (key, capacity) values (p_key, p_capacity) on conflict do nothing;
  end loop;
  token_before := l.token;
  if p_floor > l.token then
    update ${s}.headrace_lock set token = p_floor where key = p_key;
  end if;
  -- A waiter that asks again from a new session is found there from now on. (0: the call has no session.)
  update ${s}.headrace_lock_waiter set client = p_client where key = p_key and id = p_id and client <> p_client and p_client <> 0;
  perform ${s}.headrace_lock1_serve(p_key, p_durable);
  stamp := clock_timestamp();
  select token into l.token from ${s}.headrace_lock where key = p_key;
  select coalesce(sum(permits), 0), min(ends) into taken, first_end from ${s}.headrace_lock_holder where key = p_key;
  select count(*) into waiting from ${s}.headrace_lock_waiter where key = p_key;
  ms := greatest(0, ceil(extract(epoch from coalesce(first_end, stamp) - stamp) * 1000))::integer;
  value := 0;
  select * into mine from ${s}.headrace_lock_holder where key = p_key and id = p_id;
  if found then
    state := 1;
    value := mine.token;
    ms := floor(extract(epoch from mine.ends - stamp) * 1000)::integer;
    return;
  end if;
  if exists (select from ${s}.headrace_lock_waiter where key = p_key and id = p_id) then
    state := 0;
    return;
  end if;
  if taken = 0 and waiting = 0 and l.capacity <> p_capacity then
    update ${s}.headrace_lock set capacity = p_capacity where key = p_key;
    l.capacity := p_capacity;
  end if;
  if l.capacity <> p_capacity then
    state := -2;
    value := l.capacity;
  elsif waiting = 0 and taken + p_permits <= l.capacity then
    state := 1;
    value := greatest(l.token + 1, (extract(epoch from stamp) * 1000000)::bigint);
    ms := p_ttl_ms;
    insert into ${s}.headrace_lock_holder values (p_key, p_id, p_client, value, p_permits, stamp + p_ttl_ms * interval '1 millisecond');
    update ${s}.headrace_lock set token = value where key = p_key;
  elsif p_wait_ms = 0 then
    state := -1;
  elsif waiting >= p_waiters_max then
    state := -3;
  else
    state := 0;
    insert into ${s}.headrace_lock_waiter (key, id, client, permits, ttl_ms, deadline) values (p_key, p_id, p_client, p_permits, p_ttl_ms, stamp + p_wait_ms * interval '1 millisecond');
  end if;
end $$;

create or replace function ${s}.headrace_lock1_extend(p_key text, p_id text, p_token bigint, p_ttl_ms integer, p_durable boolean, out held boolean, out token_before bigint) language plpgsql as $$
declare
  stamp timestamptz := clock_timestamp();
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  select coalesce((select token from ${s}.headrace_lock where key = p_key), 0) into token_before;
  update ${s}.headrace_lock_holder set ends = stamp + p_ttl_ms * interval '1 millisecond' where key = p_key and id = p_id and token = p_token and ends > clock_timestamp();
  held := found;
end $$;

create or replace function ${s}.headrace_lock1_release(p_key text, p_id text, p_durable boolean, out held boolean, out token_before bigint) language plpgsql as $$
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  select token into token_before from ${s}.headrace_lock where key = p_key for update;
  token_before := coalesce(token_before, 0);
  delete from ${s}.headrace_lock_holder where key = p_key and id = p_id;
  held := found;
  delete from ${s}.headrace_lock_waiter where key = p_key and id = p_id;
  held := held or found;
  perform ${s}.headrace_lock1_serve(p_key, p_durable);
end $$;

create or replace function ${s}.headrace_lock1_break(p_key text, p_id text) returns integer language plpgsql as $$
declare
  gone record;
  broken integer := 0;
begin
  perform from ${s}.headrace_lock where key = p_key for update;
  for gone in delete from ${s}.headrace_lock_holder where key = p_key and (p_id = '' or id = p_id) returning id, client loop
    perform pg_notify('headrace_lock_' || gone.client, 'b 0 ' || gone.id);
    broken := broken + 1;
  end loop;
  perform ${s}.headrace_lock1_serve(p_key, true);
  return broken;
end $$;
`

/**
 * Sets `lock_timeout` once, before any lock function is called. Otherwise a statement that waits for a row would
 * continue after its client has given up, occupy its session and acquire orphaned locks.
 */
const lockTimeoutClause = (ms: string): string => `where (select set_config('lock_timeout', ${ms}, true)) is not null`

export function lockStatements(schema: string) {
  const s = quoteIdentifier(schema)
  return {
    installed: `select to_regprocedure('${s}.headrace_lock1_break(text,text)') is not null as installed,
      ${postgresRecord(lockTables(schema)).read} as version,
      (select strpos(prosrc, 'w.client = 0') = 0 from pg_proc where oid = to_regprocedure('${s}.headrace_lock1_serve(text,boolean)')) as outdated`,
    // The first parameters are arrays with one element per call. The remaining parameters apply to all calls.
    acquire: `
      select state, value, ms, token_before
      from unnest($1::text[], $2::text[], $3::bigint[], $4::integer[], $5::integer[], $6::integer[], $7::integer[], $8::bigint[])
        with ordinality as call (key, id, client, permits, capacity, ttl_ms, wait_ms, floor, place),
        lateral ${s}.headrace_lock1_acquire(key, id, client, permits, capacity, ttl_ms, wait_ms, floor, $9, $10)
      ${lockTimeoutClause('$11')}
      order by place`,
    // An extension does not lock the row of its key, so a `token_before` could miss a grant that has not committed yet.
    extend: `
      select held, null as token_before
      from unnest($1::text[], $2::text[], $3::bigint[], $4::integer[]) with ordinality as call (key, id, token, ttl_ms, place),
        lateral ${s}.headrace_lock1_extend(key, id, token, ttl_ms, $5)
      ${lockTimeoutClause('$6')}
      order by place`,
    release: `
      select held, token_before
      from unnest($1::text[], $2::text[]) with ordinality as call (key, id, place), lateral ${s}.headrace_lock1_release(key, id, $3)
      ${lockTimeoutClause('$4')}
      order by place`,
    break: `select ${s}.headrace_lock1_break($1, $2) as broken ${lockTimeoutClause('$3')}`,
    list: `
      select l.key, l.capacity, l.token, coalesce(w.waiting, 0)::integer as waiting, coalesce(h.holders, '[]') as holders
      from ${s}.headrace_lock l
      left join (select key, count(*) as waiting from ${s}.headrace_lock_waiter where deadline > clock_timestamp() group by key) w on w.key = l.key
      left join (
        select key, json_agg(json_build_object('id', id, 'token', token, 'permits', permits, 'remainingMs', floor(extract(epoch from ends - clock_timestamp()) * 1000)) order by token) as holders
        from ${s}.headrace_lock_holder where ends > clock_timestamp() group by key
      ) h on h.key = l.key
      where w.key is not null or h.key is not null
      order by l.key limit $1`,
    // Deletes the holders and waiters that dead clients have left on unused keys. The next run deletes the keys' rows.
    prune: `
      with holders as (
        delete from ${s}.headrace_lock_holder where (key, id) in (
          select key, id from ${s}.headrace_lock_holder where ends < clock_timestamp() - $1 * interval '1 millisecond' limit $2 for update skip locked)
      ), waiters as (
        delete from ${s}.headrace_lock_waiter where (key, id) in (
          select key, id from ${s}.headrace_lock_waiter where deadline < clock_timestamp() - $1 * interval '1 millisecond' limit $2 for update skip locked)
      )
      delete from ${s}.headrace_lock where key in (
        select key from ${s}.headrace_lock l
        where touched < clock_timestamp() - $1 * interval '1 millisecond'
          and not exists (select from ${s}.headrace_lock_holder h where h.key = l.key)
          and not exists (select from ${s}.headrace_lock_waiter w where w.key = l.key)
        limit $2 for update skip locked)`,
  }
}
