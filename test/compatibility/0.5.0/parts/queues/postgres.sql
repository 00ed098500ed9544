SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

CREATE SCHEMA headrace;

CREATE DOMAIN public.headrace_queue_meta AS boolean;

COMMENT ON DOMAIN public.headrace_queue_meta IS 'Headrace has the tables of the queue in another schema. This keeps older programs from making them again.';

CREATE FUNCTION headrace.headrace_queue_acknowledge(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_from bigint[], p_to bigint[]) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  removed bigint;
  total bigint := 0;
  lowest bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "headrace".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  lowest := (select own.head from "headrace".headrace_queue_place own where own.topic = p_topic and own.partition = p_partition and own.name = p_group);
  for i in 1..cardinality(p_from) loop
    delete from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position between greatest(p_from[i], lowest) and p_to[i] and (p_partition >= 0 or m.holder = p_epoch);
    get diagnostics removed = row_count;
    total := total + removed;
  end loop;
  update "headrace".headrace_queue_place own set gone = own.gone + total, head = coalesce(
    (select m.position from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position >= own.head order by m.position limit 1),
    (select r.next from "headrace".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group)) where own.topic = p_topic and own.partition = p_partition and own.name = p_group;
end $$;

CREATE FUNCTION headrace.headrace_queue_admits(p_topic integer, p_partition integer, p_id text) RETURNS boolean
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
begin
  return (select max(q.next - 1 - l.gone + q.delayed + (select count(*) from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = q.partition and m.name = q.name and m.position < -1099511627776)) from "headrace".headrace_queue_part q, lateral (select * from "headrace".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition and l.name = q.name limit 1) l
    where q.topic = p_topic and q.partition = p_partition) < (select messages_max from "headrace".headrace_queue_topic where n = p_topic)
    or (select 1 from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = p_id and m.partition + 0 = p_partition limit 1) is not null;
end $$;

CREATE FUNCTION headrace.headrace_queue_append(p_topic integer, p_partitions integer[], p_messages json) RETURNS TABLE(ord bigint, state integer)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
begin
  perform "headrace".headrace_queue_lock(p_topic, p_partitions);
  -- What is due was published before: it keeps its place.
  perform "headrace".headrace_queue_promote(p_topic, d.partition, d.name) from "headrace".headrace_queue_due(p_topic, p_partitions, 1) d;
  return query
  with given as (
    select * from rows from (json_to_recordset(p_messages) as (p integer, i text, k text, h text, b text, t bigint, a bigint))
      with ordinality as given (p, i, k, h, b, t, a, ord)
  ), part as materialized (
    select q.* from (select distinct unnest(p_partitions) as p) named, lateral (
      select q.partition, q.name, q.next, q.first, q.next - 1 - (select l.gone from "headrace".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition and l.name = q.name) + q.delayed as held from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p offset 0) q
  ), known as materialized (
    select given.*, (select messages_max from "headrace".headrace_queue_topic where n = p_topic) - fullest.held as room,
      coalesce(a > (select (extract(epoch from clock_timestamp()) * 1000)::bigint), false) as late, (select 1 from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = i and m.partition + 0 = p limit 1
      offset case when h like '%"headrace:job":"%' then (select count(*) - 1 from "headrace".headrace_queue_group where topic = p_topic) else 0 end) is not null as waits
    from given join (select partition, max(held) as held from part group by partition) fullest on fullest.partition = p
  ), first as (
    select *, not waits and row_number() over (partition by p, i order by known.ord) = 1 as fresh from known
  ), fitting as (
    select *, fresh and count(*) filter (where fresh) over (partition by p order by first.ord) <= room as keeps from first
  ), placed as (
    -- Windows, and no join of the messages with themselves: the planner, which cannot know how many there are, would loop over them.
    select fitting.ord, keeps, waits, bool_or(keeps) over (partition by p, i) as kept from fitting
  ), copies as (
    select fitting.*, q.name, q.first, q.next, row_number() over (partition by p, q.name, late order by fitting.ord) as nth
    from fitting join part q on q.partition = p
    where keeps and (not h like '%"headrace:job":"%' or (select 1 from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = i and m.partition + 0 = p and m.name || '' = q.name limit 1) is null)
  ), put as (
    insert into "headrace".headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, available_at, due, origin)
    select p_topic, p, name, at, i, k, h, b, t, a, case when late then a end, at
    from copies, lateral (select case when late then copies.first - nth else copies.next - 1 + nth end as at) o
  ), moved as (
    update "headrace".headrace_queue_part q set next = q.next + c.now, delayed = q.delayed + c.later, first = q.first - c.later, waiting = false
    from (select p, name, count(*) filter (where not late) as now, count(*) filter (where late) as later from copies group by p, name) c
    where q.topic = p_topic and q.partition = c.p and q.name = c.name
  )
  select placed.ord, case when keeps then 0 when waits or kept then 1 else 2 end from placed order by placed.ord;
end $$;

CREATE FUNCTION headrace.headrace_queue_append_due(p_topic integer, p_partition integer, p_message json, p_schedule text, p_at bigint) RETURNS integer
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  done integer;
begin
  insert into "headrace".headrace_queue_schedule (name, at) values (p_schedule, p_at) on conflict do nothing;
  if found then return 1; end if;
  perform 1 from "headrace".headrace_queue_schedule where name = p_schedule and at < p_at for update;
  if not found then return 1; end if;
  select a.state into done from "headrace".headrace_queue_append(p_topic, array[p_partition], json_build_array(p_message)) a;
  if done < 2 then update "headrace".headrace_queue_schedule set at = p_at where name = p_schedule; end if;
  return done;
end $$;

CREATE FUNCTION headrace.headrace_queue_append_scheduled(p_topic integer, p_partition integer, p_message json, p_schedule text, p_read jsonb, p_changes jsonb) RETURNS integer
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  done integer := 1;
begin
  if p_read -> '' is null then
    insert into "headrace".headrace_queue_schedule (name, at) values (p_schedule, 0) on conflict do nothing;
    if not found then return -1; end if;
  else
    perform 1 from "headrace".headrace_queue_schedule where name = p_schedule for update;
    if (select coalesce(jsonb_object_agg(substr(name, length(p_schedule) + 1), at), '{}') from "headrace".headrace_queue_schedule
    where name >= p_schedule and name < p_schedule || '!') <> p_read then return -1; end if;
  end if;
  if p_message is not null then
    select a.state into done from "headrace".headrace_queue_append(p_topic, array[p_partition], json_build_array(p_message)) a;
  end if;
  if done < 2 then
    insert into "headrace".headrace_queue_schedule (name, at) select p_schedule || key, value::bigint from jsonb_each_text(p_changes)
    on conflict (name) do update set at = excluded.at;
  end if;
  return done;
end $$;

CREATE FUNCTION headrace.headrace_queue_bury(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_code text, p_reason text, p_attempts integer) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "headrace".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  with gone as (delete from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = p_position returning *)
  insert into "headrace".headrace_queue_dead (topic, name, partition, position, id, key, headers, body, published_at, available_at, redriven, origin, code, reason, attempts, died_at)
    select topic, name, partition, position, id, key, headers, body, published_at, available_at, redriven, origin, p_code, p_reason, p_attempts, (select (extract(epoch from clock_timestamp()) * 1000)::bigint) from gone;
  if found then update "headrace".headrace_queue_place own set gone = own.gone + 1, head = coalesce(
    (select m.position from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position >= own.head order by m.position limit 1),
    (select r.next from "headrace".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group)) where own.topic = p_topic and own.partition = p_partition and own.name = p_group; end if;
end $$;

CREATE FUNCTION headrace.headrace_queue_cancel(p_topic integer, p_ids text[]) RETURNS bigint
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  p_partition integer;
  p_group text;
  p_id text;
  l "headrace".headrace_queue_place;
  at bigint;
  ids text[];
  jobs text[];
  statuses integer := 0;
  cancelled text[] := '{}';
begin
  for p_partition, p_group, p_id in select m.* from unnest(p_ids) i, lateral (
    select m.partition, m.name, m.id from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = i offset 0) m order by m.partition, m.name
  loop
    perform "headrace".headrace_queue_lock(p_topic, array[p_partition]);
    select * into l from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group for update;
    with gone as (delete from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = p_id and m.partition + 0 = p_partition and m.name || '' = p_group
      and m.holder is null and (p_partition < 0 or m.position < 0 or m.position > l.taken or not l.held) returning m.position, m.id, m.headers)
    select max(position), array_agg(id) filter (where headers like '%"headrace:track":"%'), array_agg(coalesce(substring(headers from '"headrace:job":"([^"]*)"'), '')) filter (where headers like '%"headrace:track":"%') into at, ids, jobs from gone;
    continue when at is null;
    statuses := statuses + "headrace".headrace_queue_keep_cancelled(p_topic, p_group, ids, jobs);
    cancelled := cancelled || p_id;
    if at > 0 then
      update "headrace".headrace_queue_place own set gone = own.gone + 1, head = coalesce(
    (select m.position from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position >= own.head order by m.position limit 1),
    (select r.next from "headrace".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group)) where own.topic = p_topic and own.partition = p_partition and own.name = p_group;
    elsif at >= -1099511627776 then
      update "headrace".headrace_queue_part q set delayed = delayed - 1 where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
    end if;
  end loop;
  if statuses > 0 then delete from "headrace".headrace_queue_status where ctid = any (array(
    select ctid from "headrace".headrace_queue_status where until < (select (extract(epoch from clock_timestamp()) * 1000)::bigint) order by until limit statuses + 9 for update skip locked)); end if;
  return (select count(distinct c) from unnest(cancelled) c);
end $$;

CREATE FUNCTION headrace.headrace_queue_choose(p_topic integer, p_group text, p_letters bigint[], p_limit integer) RETURNS TABLE(n bigint)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  if p_letters is null then
    return query select d.n from "headrace".headrace_queue_dead d
      where d.topic = p_topic and d.name = p_group and (d.code <> 'id-repeated' and not d.headers like '%"headrace:job":"%' or (select 1 from "headrace".headrace_queue_message o where o.topic + 0 = p_topic and o.id = d.id and o.partition + 0 = d.partition and o.name || '' = p_group limit 1) is null
    and (select 1 from "headrace".headrace_queue_dead o where o.topic + 0 = p_topic and o.id = d.id and o.partition + 0 = d.partition and o.name || '' = p_group and (o.code = 'id-repeated', o.n) < (d.code = 'id-repeated', d.n) limit 1) is null) order by d.partition, d.origin limit p_limit for update;
  else
    return query select d.n from "headrace".headrace_queue_dead d
      where d.n = any (p_letters) and (d.topic = p_topic and d.name = p_group) is true and (d.code <> 'id-repeated' and not d.headers like '%"headrace:job":"%' or (select 1 from "headrace".headrace_queue_message o where o.topic + 0 = p_topic and o.id = d.id and o.partition + 0 = d.partition and o.name || '' = p_group limit 1) is null
    and (select 1 from "headrace".headrace_queue_dead o where o.topic + 0 = p_topic and o.id = d.id and o.partition + 0 = d.partition and o.name || '' = p_group and (o.code = 'id-repeated', o.n) < (d.code = 'id-repeated', d.n) limit 1) is null) order by d.partition, d.origin limit p_limit for update;
  end if;
end $$;

CREATE FUNCTION headrace.headrace_queue_counts(p_topic integer, p_group text) RETURNS TABLE(partition integer, depth bigint, delayed bigint, gone bigint, epoch bigint, dead bigint, oldest bigint, leases bigint)
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  stamp bigint := (select (extract(epoch from clock_timestamp()) * 1000)::bigint);
begin
  return query select q.partition, q.next - 1 - l.gone + ready.n, q.delayed + (select count(*) from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = q.partition and m.name = q.name and m.position < -1099511627776) - ready.n, l.gone, l.epoch,
    (select count(*) from "headrace".headrace_queue_dead d where d.topic = p_topic and d.partition = q.partition and d.name = p_group),
    coalesce(
      (select published_at from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = q.partition and m.name = p_group and m.position >= l.head order by m.position limit 1),
      (select published_at from "headrace".headrace_queue_message m where m.topic * 1 = p_topic and m.partition * 1 = q.partition and '' || m.name = p_group and m.due is not null and m.due <= stamp order by m.due, m.position desc limit 1)),
    case when q.partition >= 0 then (l.held and l.ends > clock_timestamp())::integer
      else (select count(*) from "headrace".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.ends > clock_timestamp()) end
  from "headrace".headrace_queue_part q, lateral (select * from "headrace".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition and l.name = q.name limit 1) l,
    lateral (select count(*) as n from "headrace".headrace_queue_message m where m.topic * 1 = p_topic and m.partition * 1 = q.partition and '' || m.name = p_group and m.due is not null and m.due <= stamp) ready
  where q.topic = p_topic and q.name = p_group order by q.partition < 0, abs(q.partition);
end $$;

CREATE FUNCTION headrace.headrace_queue_declare(p_name text, p_partitions integer, p_max bigint, p_groups text[]) RETURNS TABLE(n integer, partitions integer)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  t "headrace".headrace_queue_topic;
begin
  perform pg_advisory_xact_lock(hashtextextended('headrace_queue ' || p_name, 0));
  select * into t from "headrace".headrace_queue_topic q where q.name = p_name;
  if not found then
    insert into "headrace".headrace_queue_topic (name, partitions, messages_max) values (p_name, p_partitions, p_max) returning * into t;
  elsif t.partitions = p_partitions and t.messages_max <> p_max then
    update "headrace".headrace_queue_topic q set messages_max = p_max where q.n = t.n;
  end if;
  if t.partitions = p_partitions then
    with added as (
      insert into "headrace".headrace_queue_group (topic, name) select t.n, g from unnest(p_groups) g on conflict do nothing returning name
    ), part as (
      insert into "headrace".headrace_queue_part (topic, partition, name) select t.n, i, name from added, generate_series(-3, t.partitions - 1) i
    )
    insert into "headrace".headrace_queue_place (topic, partition, name) select t.n, i, name from added, generate_series(-3, t.partitions - 1) i;
  end if;
  return query select t.n, t.partitions;
end $$;

CREATE FUNCTION headrace.headrace_queue_declare_reusing(p_name text, p_partitions integer, p_max bigint, p_groups text[], p_reuses_ids boolean) RETURNS TABLE(n integer, partitions integer, reuses_ids boolean)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  select d.n, d.partitions into n, partitions from "headrace".headrace_queue_declare(p_name, p_partitions, p_max, p_groups) d;
  select q.reuses_ids into reuses_ids from "headrace".headrace_queue_topic q where q.name = p_name;
  if partitions = p_partitions and reuses_ids <> p_reuses_ids then
    update "headrace".headrace_queue_topic q set reuses_ids = p_reuses_ids where q.name = p_name returning q.reuses_ids into reuses_ids;
  end if;
  return next;
end $$;

CREATE FUNCTION headrace.headrace_queue_drop(p_topic integer, p_group text, p_letters bigint[], OUT dropped bigint) RETURNS bigint
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  delete from "headrace".headrace_queue_dead d where d.n = any (p_letters) and (d.topic = p_topic and d.name = p_group) is true;
  get diagnostics dropped = row_count;
end $$;

CREATE FUNCTION headrace.headrace_queue_due(p_topic integer, p_partitions integer[], p_max integer) RETURNS TABLE(partition integer, name text, n bigint)
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  stamp bigint := (select (extract(epoch from clock_timestamp()) * 1000)::bigint);
begin
  return query select q.partition, q.name, d.n
  from unnest(coalesce(p_partitions, array(select distinct partition from "headrace".headrace_queue_part where topic = p_topic))) p,
    lateral (select partition, name from "headrace".headrace_queue_part where topic = p_topic and partition = p order by name) q,
    lateral (select count(*) as n from (select from "headrace".headrace_queue_message m where m.topic * 1 = p_topic and m.partition * 1 = p and '' || m.name = q.name and m.due is not null and m.due <= stamp limit p_max) first) d
  where d.n > 0;
end $$;

CREATE FUNCTION headrace.headrace_queue_extend(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_ttl_ms integer) RETURNS boolean
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  till timestamptz := clock_timestamp() + p_ttl_ms * interval '1 millisecond';
  dead bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  if p_partition >= 0 then
    update "headrace".headrace_queue_place q set ends = till where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch and q.held;
    return found;
  end if;
  for dead in select epoch from "headrace".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch <> p_epoch and m.ends < clock_timestamp() loop
    perform "headrace".headrace_queue_leave(p_topic, p_partition, p_group, dead, null, true);
  end loop;
  update "headrace".headrace_queue_member m set ends = till where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  return found;
end $$;

CREATE FUNCTION headrace.headrace_queue_hold(p_topic integer, p_partition integer, p_group text, p_epoch bigint) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  perform 1 from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group and (p_partition < 0 or q.epoch = p_epoch and q.held) for update;
  if found and p_partition < 0 then
    perform 1 from "headrace".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  end if;
  if not found then raise exception 'the lease is over' using errcode = 'HR001'; end if;
end $$;

CREATE FUNCTION headrace.headrace_queue_keep_cancelled(p_topic integer, p_group text, p_ids text[], p_jobs text[]) RETURNS integer
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $_$
begin
  if p_ids is null then return 0; end if;
  insert into "headrace".headrace_queue_status as k (topic, name, id, status, until) select p_topic, p_group, i, '{"state":"cancelled","job":"' || j || '"}', (select (extract(epoch from clock_timestamp()) * 1000)::bigint) + 3600000 from unnest(p_ids, p_jobs) u (i, j)
    on conflict (topic, name, id) do update set status = excluded.status, until = excluded.until
    where not (k.status like '{"state":"done"%' and excluded.status = '{"state":"cancelled","job":"' || coalesce(substring(k.status from '"job":"([^"]*)"}$'), '') || '"}');
  perform pg_notify('headrace_queue', p_topic || ' ' || p_group || ' ' || case cardinality(p_ids) when 1 then p_ids[1] else '*' end);
  return cardinality(p_ids);
end $_$;

CREATE FUNCTION headrace.headrace_queue_keep_status(p_topic integer, p_group text, p_id text, p_status text, p_retention_ms bigint) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  insert into "headrace".headrace_queue_status as k (topic, name, id, status, until) values (p_topic, p_group, p_id, p_status, (select (extract(epoch from clock_timestamp()) * 1000)::bigint) + p_retention_ms)
    on conflict (topic, name, id) do update set status = excluded.status, until = excluded.until;
  perform pg_notify('headrace_queue', p_topic || ' ' || p_group || ' ' || p_id);
  delete from "headrace".headrace_queue_status where ctid = any (array(
    select ctid from "headrace".headrace_queue_status where until < (select (extract(epoch from clock_timestamp()) * 1000)::bigint) order by until limit 1 + 9 for update skip locked));
end $$;

CREATE FUNCTION headrace.headrace_queue_lease(p_topic integer, p_partition integer, p_group text, p_ttl_ms integer) RETURNS TABLE(epoch bigint)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  l "headrace".headrace_queue_place;
  stamp timestamptz;
  till timestamptz;
begin
  select * into l from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group for update;
  if not found then return; end if;
  stamp := clock_timestamp();
  till := stamp + p_ttl_ms * interval '1 millisecond';
  if p_partition >= 0 and l.held and l.ends > stamp then return query select null::bigint; return; end if;
  -- It was not released: its holder died, or stands still.
  if p_partition >= 0 and l.held then
    update "headrace".headrace_queue_message m set interrupted = true where m.topic = p_topic and m.partition = p_partition and m.name = p_group and position between l.head and l.taken;
  end if;
  l.epoch := greatest(l.epoch + 1, (extract(epoch from stamp) * 1000000)::bigint);
  update "headrace".headrace_queue_place q set epoch = l.epoch, held = p_partition >= 0, taken = case when p_partition < 0 then taken else 0 end, ends = till where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  if p_partition < 0 then insert into "headrace".headrace_queue_member (topic, name, epoch, ends) values (p_topic, p_group, l.epoch, till); end if;
  return query select l.epoch;
end $$;

CREATE FUNCTION headrace.headrace_queue_leave(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_turn bigint, p_died boolean) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  freed boolean := false;
  l "headrace".headrace_queue_place;
begin
  if p_partition >= 0 then
    update "headrace".headrace_queue_place q set held = false where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch;
    return;
  end if;
  perform 1 from "headrace".headrace_queue_place q where q.topic = p_topic and q.name = p_group and q.partition < 0 order by q.partition for update;
  if p_turn is null then
    delete from "headrace".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch and (not p_died or m.ends < clock_timestamp());
  else
    update "headrace".headrace_queue_member m set turn = p_turn + 1 where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  end if;
  if not found then return; end if;
  for p_partition in -3..-1 loop
    select * into l from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
    with free as (
      update "headrace".headrace_queue_message m set holder = null, interrupted = interrupted or p_died
      where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position between l.head and greatest(l.taken, l.reached) and m.holder = p_epoch and (p_turn is null or m.turn = p_turn) returning position)
    update "headrace".headrace_queue_place q set reached = greatest(reached, taken), taken = least(taken, (select min(position) - 1 from free))
    where q.topic = p_topic and q.partition = p_partition and q.name = p_group and exists (select from free);
    freed := freed or found;
  end loop;
  if freed then perform pg_notify('headrace_queue', p_topic || ' -1'); end if;
end $$;

CREATE FUNCTION headrace.headrace_queue_lock(p_topic integer, p_partitions integer[]) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  r record;
begin
  for r in select p, locked.waiting from (select unnest(p_partitions) as p order by 1) given,
    lateral (select q.waiting from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p order by q.name for update) locked
  loop
    if r.waiting then perform pg_notify('headrace_queue', p_topic || ' ' || greatest(r.p, -1)); end if;
  end loop;
end $$;

CREATE FUNCTION headrace.headrace_queue_next_due(p_topic integer, p_partition integer, p_group text) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
begin
  return (select m.due from "headrace".headrace_queue_message m where m.topic * 1 = p_topic and m.partition * 1 = p_partition and '' || m.name = p_group and m.due is not null order by m.due limit 1);
end $$;

CREATE FUNCTION headrace.headrace_queue_peek(p_topic integer, p_partition integer, p_group text, p_limit bigint) RETURNS TABLE("position" bigint, available_at bigint, id text, key text, headers text, body text, published_at bigint, attempts integer, redriven integer, crashes integer, interrupted boolean)
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  placed bigint;
begin
  return query select m.position, available_at, id, key, headers, body, published_at, attempts, redriven, crashes, interrupted from "headrace".headrace_queue_message m
    where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position >= (select own.head from "headrace".headrace_queue_place own where own.topic = p_topic and own.partition = p_partition and own.name = p_group) order by m.position limit p_limit;
  get diagnostics placed = row_count;
  return query select (select q.next - 1 from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p_partition and q.name = p_group) + row_number() over (order by m.due, m.position desc),
      available_at, id, key, headers, body, published_at, attempts, redriven, crashes, interrupted
    from "headrace".headrace_queue_message m where m.topic * 1 = p_topic and m.partition * 1 = p_partition and '' || m.name = p_group and m.due is not null and m.due <= (select (extract(epoch from clock_timestamp()) * 1000)::bigint) order by m.due, m.position desc limit p_limit - placed;
end $$;

CREATE FUNCTION headrace.headrace_queue_promote(p_topic integer, p_partition integer, p_group text) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  tids tid[];
  counted bigint;
  last bigint;
begin
  perform "headrace".headrace_queue_lock(p_topic, array[p_partition]);
  select array_agg(ctid order by due, position desc), count(*) filter (where position >= -1099511627776) into tids, counted from (
    select m.ctid, m.due, m.position from "headrace".headrace_queue_message m
    where m.topic * 1 = p_topic and m.partition * 1 = p_partition and '' || m.name = p_group and m.due is not null and m.due <= (select (extract(epoch from clock_timestamp()) * 1000)::bigint) order by m.due, m.position desc limit 1000 for update) due;
  if tids is null then return; end if;
  update "headrace".headrace_queue_part q set next = q.next + cardinality(tids), delayed = q.delayed - counted, waiting = false
    where q.topic = p_topic and q.partition = p_partition and q.name = p_group returning q.next - 1 - cardinality(tids) into last;
  update "headrace".headrace_queue_message m set position = last + nth, due = null, origin = case when origin < 1 then last + nth else origin end
    from unnest(tids) with ordinality t (tid, nth) where m.ctid = t.tid;
end $$;

CREATE FUNCTION headrace.headrace_queue_publish(p_topic integer, p_messages json) RETURNS TABLE(state integer)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
begin
  perform pg_notify('headrace_queue', p_topic || ' ' || p) from (select distinct greatest(p, -1) as p from json_to_recordset(p_messages) as (p integer)) d;
  return query
  with given as (
    select g.*, row_number() over () as ord,
      (select 1 from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = i and m.partition + 0 = p limit 1
      offset case when h like '%"headrace:job":"%' then (select count(*) - 1 from "headrace".headrace_queue_group where topic = p_topic) else 0 end) is not null as waits,
      (select max(q.next - 1 - (select l.gone from "headrace".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition and l.name = q.name)) from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p) >= (select messages_max from "headrace".headrace_queue_topic where n = p_topic) as is_full
    from json_to_recordset(p_messages) as g (p integer, i text, k text, h text, b text, t bigint, a bigint)
  ), put as (
    insert into "headrace".headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, available_at, due, origin)
    select p_topic, p, q.name, -1099511627776 - nextval('"headrace".headrace_queue_outside'), i, k, h, b, t, a, greatest(a, (select (extract(epoch from clock_timestamp()) * 1000)::bigint)), 0
    from given join "headrace".headrace_queue_group q on q.topic = p_topic where not waits and not is_full order by ord
    on conflict do nothing
  )
  select case when waits then 1 when is_full then 2 else 0 end from given order by ord;
end $$;

CREATE FUNCTION headrace.headrace_queue_purge(p_topic integer, p_group text) RETURNS bigint
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  q record;
  removed bigint;
  purged bigint := 0;
begin
  for q in select partition, next from "headrace".headrace_queue_part where topic = p_topic and name = p_group order by partition for update loop
    loop
      removed := "headrace".headrace_queue_purge_step(p_topic, q.partition, p_group, q.next - 1);
      exit when removed = 0;
      purged := purged + removed;
    end loop;
  end loop;
  return purged;
end $$;

CREATE FUNCTION headrace.headrace_queue_purge_step(p_topic integer, p_partition integer, p_group text, p_last bigint) RETURNS bigint
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  ahead bigint;
  placed bigint;
  ready bigint;
  counted bigint;
  ids text[];
  jobs text[];
  statuses integer := 0;
begin
  select greatest(p_last - (q.next - 1), 0) into ahead from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p_partition and q.name = p_group for update;
  perform 1 from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group for update;
  with gone as (delete from "headrace".headrace_queue_message where ctid = any (array(select ctid from "headrace".headrace_queue_message m
    where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position between (select own.head from "headrace".headrace_queue_place own where own.topic = p_topic and own.partition = p_partition and own.name = p_group) and p_last order by m.position limit 10000)) returning id, headers)
  select count(*), array_agg(id) filter (where headers like '%"headrace:track":"%'), array_agg(coalesce(substring(headers from '"headrace:job":"([^"]*)"'), '')) filter (where headers like '%"headrace:track":"%') into placed, ids, jobs from gone;
  statuses := statuses + "headrace".headrace_queue_keep_cancelled(p_topic, p_group, ids, jobs);
  with gone as (
    delete from "headrace".headrace_queue_message where ctid = any (array(select ctid from "headrace".headrace_queue_message m
      where m.topic * 1 = p_topic and m.partition * 1 = p_partition and '' || m.name = p_group and m.due is not null and m.due <= (select (extract(epoch from clock_timestamp()) * 1000)::bigint) order by m.due, m.position desc limit least(ahead, 10000 - placed))) returning position, id, headers)
  select count(*), count(*) filter (where position >= -1099511627776), array_agg(id) filter (where headers like '%"headrace:track":"%'), array_agg(coalesce(substring(headers from '"headrace:job":"([^"]*)"'), '')) filter (where headers like '%"headrace:track":"%') into ready, counted, ids, jobs from gone;
  statuses := statuses + "headrace".headrace_queue_keep_cancelled(p_topic, p_group, ids, jobs);
  update "headrace".headrace_queue_part q set next = q.next + ready, delayed = q.delayed - counted where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  update "headrace".headrace_queue_place own set gone = own.gone + placed + ready, head = coalesce(
    (select m.position from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position >= own.head order by m.position limit 1),
    (select r.next from "headrace".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group)) where own.topic = p_topic and own.partition = p_partition and own.name = p_group;
  if statuses > 0 then delete from "headrace".headrace_queue_status where ctid = any (array(
    select ctid from "headrace".headrace_queue_status where until < (select (extract(epoch from clock_timestamp()) * 1000)::bigint) order by until limit statuses + 9 for update skip locked)); end if;
  return placed + ready;
end $$;

CREATE FUNCTION headrace.headrace_queue_put_back(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_attempts integer, p_crashes integer, p_delay_ms bigint) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  q "headrace".headrace_queue_part;
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "headrace".headrace_queue_lock(p_topic, array[p_partition]);
  select * into q from "headrace".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group;
  perform "headrace".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  update "headrace".headrace_queue_message m set position = q.first - 1, due = (select (extract(epoch from clock_timestamp()) * 1000)::bigint) + p_delay_ms, holder = null, attempts = p_attempts, crashes = p_crashes, interrupted = false
    where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = p_position;
  if not found then return; end if;
  update "headrace".headrace_queue_part r set first = first - 1, delayed = delayed + 1, waiting = false where r.topic = p_topic and r.partition = p_partition and r.name = p_group;
  update "headrace".headrace_queue_place own set gone = own.gone + 1, head = coalesce(
    (select m.position from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position >= own.head order by m.position limit 1),
    (select r.next from "headrace".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group)) where own.topic = p_topic and own.partition = p_partition and own.name = p_group;
end $$;

CREATE FUNCTION headrace.headrace_queue_read_dead(p_topic integer, p_group text, p_after bigint, p_limit bigint) RETURNS TABLE(n bigint, partition integer, "position" bigint, available_at bigint, id text, key text, headers text, body text, published_at bigint, attempts integer, redriven integer, code text, reason text, died_at bigint)
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
begin
  return query select d.n, d.partition, d.position, available_at, id, key, headers, body, published_at, attempts, redriven, code, reason, died_at from "headrace".headrace_queue_dead d
    where d.topic * 1 = p_topic and '' || d.name = p_group and d.n * 1 > p_after order by d.n * 1 limit p_limit;
end $$;

CREATE FUNCTION headrace.headrace_queue_read_delayed(p_topic integer, p_group text, p_limit bigint) RETURNS TABLE(partition integer, "position" bigint, available_at bigint, id text, key text, headers text, body text, published_at bigint, attempts integer, redriven integer)
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  stamp bigint := (select (extract(epoch from clock_timestamp()) * 1000)::bigint);
begin
  return query select q.partition, d.* from "headrace".headrace_queue_part q, lateral (
    select m.position, m.due, id, key, headers, body, published_at, attempts, redriven from "headrace".headrace_queue_message m
    where m.topic * 1 = p_topic and m.partition * 1 = q.partition and '' || m.name = p_group and m.due is not null and m.due > stamp order by m.due, m.position desc limit p_limit) d
  where q.topic = p_topic and q.name = p_group order by d.due, d.position desc limit p_limit;
end $$;

CREATE FUNCTION headrace.headrace_queue_record(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_positions bigint[], p_attempts integer[], p_crashes integer[]) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "headrace".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  for i in 1..cardinality(p_positions) loop
    update "headrace".headrace_queue_message m set attempts = p_attempts[i], crashes = p_crashes[i], interrupted = false where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = p_positions[i];
  end loop;
end $$;

CREATE FUNCTION headrace.headrace_queue_redrive(p_topic integer, p_group text, p_letters bigint[], p_limit integer) RETURNS bigint
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
declare
  chosen bigint[] := array(select n from "headrace".headrace_queue_choose(p_topic, p_group, p_letters, p_limit));
  p_partition integer;
  letters bigint[];
  moved bigint := 0;
begin
  for p_partition, letters in select partition, array_agg(n) from "headrace".headrace_queue_dead where n = any (chosen) group by 1 order by 1 loop
    perform "headrace".headrace_queue_lock(p_topic, array[p_partition]);
    -- A job of one of their ids may have come before the lock.
    letters := array(select n from "headrace".headrace_queue_choose(p_topic, p_group, letters, p_limit));
    moved := moved + cardinality(letters);
    with back as (
      delete from "headrace".headrace_queue_dead where n = any (letters) returning *
    ), put as (
      insert into "headrace".headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, available_at, redriven, origin)
      select p_topic, p_partition, p_group, (select q.next - 1 from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p_partition and q.name = p_group) + row_number() over (order by origin),
        id, key, headers, body, published_at, available_at, redriven + 1, origin
      -- Its publisher may have sent it again: then it waits already.
      from (select distinct on (id) * from back d where (select 1 from "headrace".headrace_queue_message o where o.topic + 0 = p_topic and o.id = d.id and o.partition + 0 = d.partition and o.name || '' = p_group limit 1) is null order by id, origin) b returning 1
    )
    update "headrace".headrace_queue_part q set next = q.next + (select count(*) from put), waiting = false where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  end loop;
  return moved;
end $$;

CREATE FUNCTION headrace.headrace_queue_report(p_topic integer, p_group text, p_id text, p_status text, p_retention_ms bigint, p_job text) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  perform 1 from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = p_id and m.name || '' = p_group and coalesce(substring(headers from '"headrace:job":"([^"]*)"'), '') = p_job for key share;
  if found or p_job is null or p_status like '{"state":"done"%' and (select k.status from "headrace".headrace_queue_status k where k.topic = p_topic and k.name = p_group and k.id = p_id for update) = '{"state":"cancelled","job":"' || p_job || '"}' then
    perform "headrace".headrace_queue_keep_status(p_topic, p_group, p_id, p_status, p_retention_ms);
  end if;
end $$;

CREATE FUNCTION headrace.headrace_queue_reschedule(p_topic integer, p_id text, p_due bigint) RETURNS boolean
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  -- 'due is not null' would offer the index of delayed messages.
  update "headrace".headrace_queue_message m set due = p_due where m.topic + 0 = p_topic and m.id = p_id and num_nonnulls(m.due) = 1;
  return found;
end $$;

CREATE FUNCTION headrace.headrace_queue_standing(p_topic integer, p_group text, p_id text) RETURNS TABLE(status text, headers text, published_at bigint, redriven integer)
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
  return query select (select k.status from "headrace".headrace_queue_status k where k.topic = p_topic and k.name = p_group and k.id = p_id), newest.* from "headrace".headrace_queue_group g left join (
    select m.headers, m.published_at, m.redriven from "headrace".headrace_queue_message m where m.topic + 0 = p_topic and m.id = p_id and m.name || '' = p_group
    order by m.published_at desc limit 1) newest on true
  where g.topic = p_topic and g.name = p_group;
end $$;

CREATE FUNCTION headrace.headrace_queue_take(p_topic integer, p_partitions integer[], p_group text, p_epoch bigint, p_after bigint, p_max integer, p_bytes bigint, p_turn bigint) RETURNS TABLE(due_ms bigint, partition integer, "position" bigint, id text, key text, headers text, body text, published_at bigint, available_at bigint, attempts integer, crashes integer, interrupted boolean, redriven integer)
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
#variable_conflict use_column
declare
  p_partition integer;
  there boolean := false;
  next_due bigint;
  after bigint;
  upto bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  next_due := (select min(d.due) from unnest(p_partitions) p, lateral (
    select m.due from "headrace".headrace_queue_message m
    where m.topic * 1 = p_topic and m.partition * 1 = p and '' || m.name = p_group and m.due is not null order by m.due limit 1) d);
  if next_due <= (select (extract(epoch from clock_timestamp()) * 1000)::bigint) then
    for p_partition in select p from unnest(p_partitions) p order by p loop perform "headrace".headrace_queue_promote(p_topic, p_partition, p_group); end loop;
  end if;
  for attempt in 1..2 loop
    foreach p_partition in array p_partitions loop
      select greatest(head - 1, case when p_partition < 0 then taken else p_after end) into after from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
      there := exists (select from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.holder is null)
        and not (select paused from "headrace".headrace_queue_group g where g.topic = p_topic and g.name = p_group);
      exit when there;
    end loop;
    exit when there;
    if attempt = 1 then
      perform 1 from (select unnest(p_partitions) as p order by 1) given, lateral (select from "headrace".headrace_queue_part q where q.topic = p_topic and q.partition = p and q.name = p_group for update) locked;
    end if;
  end loop;
  perform "headrace".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  if not there then
    foreach p_partition in array p_partitions loop
      update "headrace".headrace_queue_part q set waiting = true where q.topic = p_topic and q.partition = p_partition and q.name = p_group and not q.waiting;
    end loop;
    -- Looked at again: under the lock, nothing that is put back meanwhile is missed.
    return query select (select min(d.due) from unnest(p_partitions) p, lateral (
    select m.due from "headrace".headrace_queue_message m
    where m.topic * 1 = p_topic and m.partition * 1 = p and '' || m.name = p_group and m.due is not null order by m.due limit 1) d) - (select (extract(epoch from clock_timestamp()) * 1000)::bigint), null::integer, null::bigint, null, null, null, null, null::bigint, null::bigint, null::integer, null::integer, null::boolean, null::integer;
    return;
  end if;
  if p_partition < 0 then
    -- It comes late: its client has given it up, and would not hear what it gave.
    if (select m.turn > p_turn from "headrace".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch) then return; end if;
    select greatest(head - 1, taken) into after from "headrace".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  end if;
  -- The last of them; then the same range again.
  select max(c.at) into upto from (
    select n.position as at, sum(octet_length(n.body)) over (order by n.position) as bytes, row_number() over (order by n.position) as nth from (
      select m.position, m.body from "headrace".headrace_queue_message m
      where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.holder is null order by m.position limit p_max) n) c
  where c.bytes <= p_bytes or c.nth = 1;
  -- Others may have taken all of it meanwhile.
  if upto is null then return; end if;
  update "headrace".headrace_queue_place q set taken = upto where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  if p_partition < 0 then
    return query with claimed as (
      update "headrace".headrace_queue_message m set holder = p_epoch, turn = p_turn where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.position <= upto and m.holder is null returning m.*)
    select null::bigint, m.partition, m.position, m.id, m.key, m.headers, m.body, m.published_at, m.available_at, m.attempts, m.crashes, m.interrupted, m.redriven
      from claimed m order by m.position;
  else
    return query select null::bigint, m.partition, m.position, m.id, m.key, m.headers, m.body, m.published_at, m.available_at, m.attempts, m.crashes, m.interrupted, m.redriven
      from "headrace".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.position <= upto order by m.position;
  end if;
end $$;

SET default_tablespace = '';

SET default_table_access_method = heap;

CREATE TABLE headrace.headrace_blocked_key (
    key text NOT NULL COLLATE pg_catalog."C",
    retry_at bigint
);

CREATE TABLE headrace.headrace_branch (
    gid text NOT NULL COLLATE pg_catalog."C",
    participant text NOT NULL COLLATE pg_catalog."C",
    committed boolean NOT NULL,
    at timestamp with time zone DEFAULT now() NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_command (
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    parked boolean NOT NULL,
    digest text NOT NULL,
    units bigint NOT NULL,
    entry text NOT NULL
);

CREATE TABLE headrace.headrace_dead_letter (
    "position" bigint NOT NULL,
    key text NOT NULL COLLATE pg_catalog."C",
    blocks boolean NOT NULL,
    letter text NOT NULL
);

CREATE TABLE headrace.headrace_decision (
    gid text NOT NULL COLLATE pg_catalog."C",
    verdict text NOT NULL COLLATE pg_catalog."C",
    participants text NOT NULL,
    decided_at bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_epoch (
    deployment text NOT NULL COLLATE pg_catalog."C",
    part bigint NOT NULL,
    epoch bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_event (
    n bigint NOT NULL,
    event text NOT NULL
);

CREATE TABLE headrace.headrace_follow_up (
    number bigint NOT NULL,
    lane text NOT NULL COLLATE pg_catalog."C",
    due bigint,
    name text COLLATE pg_catalog."C",
    command text NOT NULL,
    body text NOT NULL
)
WITH (vacuum_index_cleanup='on', autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

CREATE TABLE headrace.headrace_home (
    one boolean DEFAULT true NOT NULL,
    app text NOT NULL,
    identity text NOT NULL,
    secret text NOT NULL,
    node text NOT NULL,
    owner text NOT NULL,
    epoch bigint NOT NULL,
    batch bigint NOT NULL,
    "position" bigint NOT NULL,
    open_ms bigint NOT NULL,
    turns text NOT NULL,
    tried bigint,
    closed boolean NOT NULL,
    successor text,
    queue text,
    newer_owner text,
    positions text,
    schedules text,
    location text,
    CONSTRAINT headrace_home_needs_newer_headrace CHECK ((newer_owner = owner)),
    CONSTRAINT headrace_home_one_check CHECK (one)
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_id_page (
    outcome_table integer NOT NULL,
    segment integer NOT NULL,
    part integer NOT NULL,
    next integer NOT NULL,
    crc bigint NOT NULL,
    fingerprints text NOT NULL
);
ALTER TABLE ONLY headrace.headrace_id_page ALTER COLUMN fingerprints SET STORAGE EXTERNAL;

CREATE TABLE headrace.headrace_meta (
    name text NOT NULL COLLATE pg_catalog."C",
    value bigint NOT NULL
)
WITH (fillfactor='50');

COMMENT ON COLUMN headrace.headrace_meta.name IS 'headrace: for the search path public';

CREATE TABLE headrace.headrace_node (
    name text NOT NULL COLLATE pg_catalog."C",
    life text NOT NULL,
    joined bigint NOT NULL,
    beat bigint NOT NULL,
    beat_at timestamp with time zone NOT NULL,
    draining boolean NOT NULL,
    about text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_outcome_0 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace.headrace_outcome_1 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace.headrace_outcome_2 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace.headrace_outcome_3 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace.headrace_outcome_4 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace.headrace_outcome_5 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace.headrace_outcome_6 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace.headrace_outcome_7 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace.headrace_queue_dead (
    n bigint NOT NULL,
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    partition integer NOT NULL,
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL,
    headers text NOT NULL,
    body text NOT NULL,
    published_at bigint NOT NULL,
    available_at bigint,
    redriven integer NOT NULL,
    origin bigint NOT NULL,
    code text NOT NULL,
    reason text NOT NULL,
    attempts integer NOT NULL,
    died_at bigint NOT NULL
)
WITH (vacuum_index_cleanup='on', autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

ALTER TABLE headrace.headrace_queue_dead ALTER COLUMN n ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME headrace.headrace_queue_dead_n_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE headrace.headrace_queue_group (
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    paused boolean DEFAULT false NOT NULL
);

CREATE TABLE headrace.headrace_queue_member (
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL,
    turn bigint DEFAULT 0 NOT NULL,
    ends timestamp with time zone NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_queue_message (
    topic integer NOT NULL,
    partition integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL,
    headers text NOT NULL,
    body text NOT NULL,
    published_at bigint NOT NULL,
    available_at bigint,
    due bigint,
    holder bigint,
    turn bigint,
    attempts integer DEFAULT 0 NOT NULL,
    crashes integer DEFAULT 0 NOT NULL,
    interrupted boolean DEFAULT false NOT NULL,
    redriven integer DEFAULT 0 NOT NULL,
    origin bigint NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000', vacuum_index_cleanup='on');

CREATE TABLE headrace.headrace_queue_meta (
    version integer NOT NULL
);

ALTER TABLE ONLY headrace.headrace_queue_meta REPLICA IDENTITY FULL;

COMMENT ON COLUMN headrace.headrace_queue_meta.version IS 'headrace: for the search path public';

CREATE SEQUENCE headrace.headrace_queue_outside
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

CREATE TABLE headrace.headrace_queue_part (
    topic integer NOT NULL,
    partition integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    next bigint DEFAULT 1 NOT NULL,
    first bigint DEFAULT 0 NOT NULL,
    delayed bigint DEFAULT 0 NOT NULL,
    waiting boolean DEFAULT false NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_queue_place (
    topic integer NOT NULL,
    partition integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    gone bigint DEFAULT 0 NOT NULL,
    taken bigint DEFAULT 0 NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    held boolean DEFAULT false NOT NULL,
    ends timestamp with time zone DEFAULT now() NOT NULL,
    head bigint DEFAULT 1 NOT NULL,
    reached bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace.headrace_queue_schedule (
    name text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);

CREATE TABLE headrace.headrace_queue_status (
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    until bigint NOT NULL
)
WITH (vacuum_index_cleanup='on', autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

CREATE TABLE headrace.headrace_queue_topic (
    n integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    partitions integer NOT NULL,
    messages_max bigint NOT NULL,
    reuses_ids boolean DEFAULT false NOT NULL
);

ALTER TABLE headrace.headrace_queue_topic ALTER COLUMN n ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME headrace.headrace_queue_topic_n_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE headrace.headrace_stale (
    place integer NOT NULL,
    batch bigint NOT NULL,
    keys text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.billed (
    id character varying(40)
);

CREATE TABLE public.message_inbox (
    mark text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);

CREATE TABLE public.message_inbox_owner (
    scope text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL
);

CREATE TABLE public.message_outbox (
    n bigint NOT NULL,
    topic text NOT NULL,
    id text NOT NULL,
    key_text text NOT NULL,
    headers text NOT NULL,
    body text NOT NULL,
    published_at bigint NOT NULL,
    available_at bigint,
    refused text
);

ALTER TABLE public.message_outbox ALTER COLUMN n ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.message_outbox_n_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.message_outbox_owner (
    scope text NOT NULL COLLATE pg_catalog."C",
    owner text NOT NULL,
    until_ms bigint NOT NULL
);

INSERT INTO headrace.headrace_branch VALUES ('shop_n_5icjdauk_aq0b2i_b', 'shop', true, '2027-01-10 01:24:26.265841+00');

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO headrace.headrace_queue_dead OVERRIDING SYSTEM VALUE VALUES (2, 1, 'billing', 1, 1, 'dead', 'x', '{"type":"order"}', '{"id":"dead"}', 1799544263931, NULL, 0, 1, 'handler-failed', 'no money', 1, 1799544264066);

INSERT INTO headrace.headrace_queue_group VALUES (1, 'mail', true);
INSERT INTO headrace.headrace_queue_group VALUES (1, 'billing', false);

INSERT INTO headrace.headrace_queue_member VALUES (1, 'billing', 1799544264727249, 0, '2027-01-10 01:24:35.232416+00');

INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'mail', 1, 'dead', 'x', '{"type":"order"}', '{"id":"dead"}', 1799544263931, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'mail', 1, 'redriven', 'y', '{"type":"order"}', '{"id":"redriven"}', 1799544263937, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'mail', 2, 'retried', 'r', '{"type":"order"}', '{"id":"retried"}', 1799544264666, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'billing', 2, 'leased', 'l', '{"type":"order"}', '{"id":"leased"}', 1799544264683, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'mail', 2, 'leased', 'l', '{"type":"order"}', '{"id":"leased"}', 1799544264683, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'mail', 3, 'done-a', 'a', '{"type":"order"}', '{"id":"done-a"}', 1799544264691, NULL, NULL, NULL, NULL, 0, 0, false, 0, 3);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', 1, 'done-b', 'b', '{"type":"order"}', '{"id":"done-b"}', 1799544264695, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'mail', 4, 'done-c', 'c', '{"type":"order"}', '{"id":"done-c"}', 1799544264700, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', 2, 'done-d', 'd', '{"type":"order"}', '{"id":"done-d"}', 1799544264704, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', 3, 'done-e', 'e', '{"type":"order"}', '{"id":"done-e"}', 1799544264710, NULL, NULL, NULL, NULL, 0, 0, false, 0, 3);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'mail', 3, 'done-f', 'f', '{"type":"order"}', '{"id":"done-f"}', 1799544264720, NULL, NULL, NULL, NULL, 0, 0, false, 0, 3);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'billing', 2, 'retried', 'r', '{"type":"order"}', '{"id":"retried"}', 1799544264666, NULL, NULL, NULL, NULL, 1, 0, false, 0, 2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'billing', 4, 'redriven', 'y', '{"type":"order"}', '{"id":"redriven"}', 1799544263937, NULL, NULL, NULL, NULL, 0, 0, false, 1, 1);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'billing', 5, 'waiting-a', 'a', '{"type":"order"}', '{"id":"waiting-a"}', 1799544265664, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'mail', 5, 'waiting-a', 'a', '{"type":"order"}', '{"id":"waiting-a"}', 1799544265664, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'billing', 4, 'waiting-b', 'b', '{"type":"order"}', '{"id":"waiting-b"}', 1799544265670, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', 4, 'waiting-b', 'b', '{"type":"order"}', '{"id":"waiting-b"}', 1799544265670, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'billing', 6, 'waiting-c', 'c', '{"type":"order"}', '{"id":"waiting-c"}', 1799544265675, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO headrace.headrace_queue_message VALUES (1, 1, 'mail', 6, 'waiting-c', 'c', '{"type":"order"}', '{"id":"waiting-c"}', 1799544265675, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'billing', 5, 'waiting-d', 'd', '{"type":"order"}', '{"id":"waiting-d"}', 1799544265682, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', 5, 'waiting-d', 'd', '{"type":"order"}', '{"id":"waiting-d"}', 1799544265682, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'billing', 6, 'waiting-e', 'e', '{"type":"order"}', '{"id":"waiting-e"}', 1799544265687, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', 6, 'waiting-e', 'e', '{"type":"order"}', '{"id":"waiting-e"}', 1799544265687, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'billing', 5, 'waiting-f', 'f', '{"type":"order"}', '{"id":"waiting-f"}', 1799544265691, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO headrace.headrace_queue_message VALUES (1, 0, 'mail', 4, 'waiting-f', 'f', '{"type":"order"}', '{"id":"waiting-f"}', 1799544265691, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO headrace.headrace_queue_message VALUES (1, -1, 'mail', 1, 'keyless-1', '', '{"type":"order"}', '{"id":"keyless-1"}', 1799544265700, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO headrace.headrace_queue_message VALUES (1, -1, 'mail', 2, 'keyless-2', '', '{"type":"order"}', '{"id":"keyless-2"}', 1799544265702, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'billing', -1, 'far', 'z', '{}', '1', 1799544265706, 7258118400000, 7258118400000, NULL, NULL, 0, 0, false, 0, -1);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', -1, 'far', 'z', '{}', '1', 1799544265706, 7258118400000, 7258118400000, NULL, NULL, 0, 0, false, 0, -1);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'billing', -2, 'delayed', 'd', '{"type":"order"}', '{"id":"delayed"}', 1799544266279, 1799544271279, 1799544271279, NULL, NULL, 0, 0, false, 0, -2);
INSERT INTO headrace.headrace_queue_message VALUES (1, 2, 'mail', -2, 'delayed', 'd', '{"type":"order"}', '{"id":"delayed"}', 1799544266279, 1799544271279, 1799544271279, NULL, NULL, 0, 0, false, 0, -2);
INSERT INTO headrace.headrace_queue_message VALUES (1, -1, 'billing', 1, 'keyless-1', '', '{"type":"order"}', '{"id":"keyless-1"}', 1799544265700, NULL, NULL, 1799544264727249, 0, 0, 0, false, 0, 1);
INSERT INTO headrace.headrace_queue_message VALUES (1, -1, 'billing', 2, 'keyless-2', '', '{"type":"order"}', '{"id":"keyless-2"}', 1799544265702, NULL, NULL, 1799544264727249, 0, 0, 0, false, 0, 2);

INSERT INTO headrace.headrace_queue_meta VALUES (3);

INSERT INTO headrace.headrace_queue_part VALUES (1, -3, 'mail', 1, 0, 0, false);
INSERT INTO headrace.headrace_queue_part VALUES (1, -2, 'mail', 1, 0, 0, false);
INSERT INTO headrace.headrace_queue_part VALUES (1, -2, 'billing', 1, 0, 0, true);
INSERT INTO headrace.headrace_queue_part VALUES (1, -3, 'billing', 1, 0, 0, true);
INSERT INTO headrace.headrace_queue_part VALUES (1, 0, 'mail', 5, 0, 0, false);
INSERT INTO headrace.headrace_queue_part VALUES (1, 0, 'billing', 6, 0, 0, true);
INSERT INTO headrace.headrace_queue_part VALUES (1, -1, 'mail', 3, 0, 0, false);
INSERT INTO headrace.headrace_queue_part VALUES (1, -1, 'billing', 3, 0, 0, true);
INSERT INTO headrace.headrace_queue_part VALUES (1, 2, 'mail', 7, -2, 2, false);
INSERT INTO headrace.headrace_queue_part VALUES (1, 2, 'billing', 7, -2, 2, true);
INSERT INTO headrace.headrace_queue_part VALUES (1, 1, 'mail', 7, 0, 0, false);
INSERT INTO headrace.headrace_queue_part VALUES (1, 1, 'billing', 7, 0, 0, true);

INSERT INTO headrace.headrace_queue_place VALUES (1, -3, 'billing', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, -2, 'billing', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, -3, 'mail', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, -2, 'mail', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, -1, 'mail', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, 0, 'mail', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, 1, 'mail', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, 2, 'mail', 0, 0, 0, false, '2027-01-10 01:24:23.917834+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, 0, 'billing', 2, 5, 1799544264736363, true, '2027-01-10 01:24:35.232462+00', 2, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, -1, 'billing', 0, 2, 1799544264727249, false, '2027-01-10 01:24:34.727249+00', 1, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, 1, 'billing', 3, 6, 1799544264737128, true, '2027-01-10 01:24:35.232447+00', 2, 0);
INSERT INTO headrace.headrace_queue_place VALUES (1, 2, 'billing', 3, 6, 1799544264737078, true, '2027-01-10 01:24:35.232457+00', 4, 0);

INSERT INTO headrace.headrace_queue_schedule VALUES ('yearly', 1798761600000);
INSERT INTO headrace.headrace_queue_schedule VALUES ('yearly 0 to', 1798761600000);
INSERT INTO headrace.headrace_queue_schedule VALUES ('yearly 0 from', 1798761600000);
INSERT INTO headrace.headrace_queue_schedule VALUES ('yearly 0 definition', 87621888);

INSERT INTO headrace.headrace_queue_topic OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 3, 1000000, false);

INSERT INTO public.billed VALUES ('done-b');
INSERT INTO public.billed VALUES ('done-a');
INSERT INTO public.billed VALUES ('done-c');
INSERT INTO public.billed VALUES ('done-f');
INSERT INTO public.billed VALUES ('leased');
INSERT INTO public.billed VALUES ('done-d');
INSERT INTO public.billed VALUES ('done-e');

INSERT INTO public.message_inbox VALUES ('orders/billing/1/leased', 1799544264974);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-b', 1799544264975);
INSERT INTO public.message_inbox VALUES ('orders/billing/0/done-f', 1799544264982);
INSERT INTO public.message_inbox VALUES ('orders/billing/1/done-a', 1799544264999);
INSERT INTO public.message_inbox VALUES ('orders/billing/1/done-c', 1799544265012);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-d', 1799544265028);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-e', 1799544265034);

INSERT INTO public.message_inbox_owner VALUES ('orders/billing/1', 1799544264737128);
INSERT INTO public.message_inbox_owner VALUES ('orders/billing/0', 1799544264736363);
INSERT INTO public.message_inbox_owner VALUES ('orders/billing/2', 1799544264737078);

INSERT INTO public.message_outbox OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 'outbox', 'a', '{}', '{"id":"outbox"}', 1799544266227, NULL, NULL);

SELECT pg_catalog.setval('headrace.headrace_queue_dead_n_seq', 2, true);

SELECT pg_catalog.setval('headrace.headrace_queue_outside', 1, false);

SELECT pg_catalog.setval('headrace.headrace_queue_topic_n_seq', 1, true);

SELECT pg_catalog.setval('public.message_outbox_n_seq', 1, true);

ALTER TABLE ONLY headrace.headrace_blocked_key
    ADD CONSTRAINT headrace_blocked_key_pkey PRIMARY KEY (key);

ALTER TABLE ONLY headrace.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY headrace.headrace_command
    ADD CONSTRAINT headrace_command_id_key UNIQUE (id);

ALTER TABLE ONLY headrace.headrace_command
    ADD CONSTRAINT headrace_command_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY headrace.headrace_dead_letter
    ADD CONSTRAINT headrace_dead_letter_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY headrace.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY headrace.headrace_epoch
    ADD CONSTRAINT headrace_epoch_key PRIMARY KEY (deployment, part);

ALTER TABLE ONLY headrace.headrace_event
    ADD CONSTRAINT headrace_event_pkey PRIMARY KEY (n);

ALTER TABLE ONLY headrace.headrace_follow_up
    ADD CONSTRAINT headrace_follow_up_pkey PRIMARY KEY (number);

ALTER TABLE ONLY headrace.headrace_home
    ADD CONSTRAINT headrace_home_pkey PRIMARY KEY (one);

ALTER TABLE ONLY headrace.headrace_id_page
    ADD CONSTRAINT headrace_id_page_pkey PRIMARY KEY (outcome_table, segment, part);

ALTER TABLE ONLY headrace.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace.headrace_node
    ADD CONSTRAINT headrace_node_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace.headrace_outcome_0
    ADD CONSTRAINT headrace_outcome_0_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace.headrace_outcome_1
    ADD CONSTRAINT headrace_outcome_1_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace.headrace_outcome_2
    ADD CONSTRAINT headrace_outcome_2_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace.headrace_outcome_3
    ADD CONSTRAINT headrace_outcome_3_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace.headrace_outcome_4
    ADD CONSTRAINT headrace_outcome_4_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace.headrace_outcome_5
    ADD CONSTRAINT headrace_outcome_5_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace.headrace_outcome_6
    ADD CONSTRAINT headrace_outcome_6_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace.headrace_outcome_7
    ADD CONSTRAINT headrace_outcome_7_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace.headrace_queue_dead
    ADD CONSTRAINT headrace_queue_dead_pkey PRIMARY KEY (n);

ALTER TABLE ONLY headrace.headrace_queue_group
    ADD CONSTRAINT headrace_queue_group_pkey PRIMARY KEY (topic, name);

ALTER TABLE ONLY headrace.headrace_queue_member
    ADD CONSTRAINT headrace_queue_member_pkey PRIMARY KEY (topic, name, epoch);

ALTER TABLE ONLY headrace.headrace_queue_message
    ADD CONSTRAINT headrace_queue_message_pkey PRIMARY KEY (topic, partition, name, "position");

ALTER TABLE ONLY headrace.headrace_queue_part
    ADD CONSTRAINT headrace_queue_part_pkey PRIMARY KEY (topic, partition, name);

ALTER TABLE ONLY headrace.headrace_queue_place
    ADD CONSTRAINT headrace_queue_place_pkey PRIMARY KEY (topic, partition, name);

ALTER TABLE ONLY headrace.headrace_queue_schedule
    ADD CONSTRAINT headrace_queue_schedule_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace.headrace_queue_status
    ADD CONSTRAINT headrace_queue_status_pkey PRIMARY KEY (topic, name, id);

ALTER TABLE ONLY headrace.headrace_queue_topic
    ADD CONSTRAINT headrace_queue_topic_name_key UNIQUE (name);

ALTER TABLE ONLY headrace.headrace_queue_topic
    ADD CONSTRAINT headrace_queue_topic_pkey PRIMARY KEY (n);

ALTER TABLE ONLY headrace.headrace_stale
    ADD CONSTRAINT headrace_stale_pkey PRIMARY KEY (place);

ALTER TABLE ONLY public.message_inbox_owner
    ADD CONSTRAINT message_inbox_owner_pkey PRIMARY KEY (scope);

ALTER TABLE ONLY public.message_inbox
    ADD CONSTRAINT message_inbox_pkey PRIMARY KEY (mark);

ALTER TABLE ONLY public.message_outbox_owner
    ADD CONSTRAINT message_outbox_owner_pkey PRIMARY KEY (scope);

ALTER TABLE ONLY public.message_outbox
    ADD CONSTRAINT message_outbox_pkey PRIMARY KEY (n);

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

CREATE INDEX headrace_queue_dead_group ON headrace.headrace_queue_dead USING btree (topic, name, partition, origin);

CREATE INDEX headrace_queue_dead_id ON headrace.headrace_queue_dead USING btree (((topic + 0)), id, ((partition + 0)), ((name || ''::text)));

CREATE INDEX headrace_queue_dead_order ON headrace.headrace_queue_dead USING btree (((topic * 1)), ((''::text || name)), ((n * 1)));

CREATE INDEX headrace_queue_message_due ON headrace.headrace_queue_message USING btree (((topic * 1)), ((partition * 1)), ((''::text || name)), due, "position" DESC) INCLUDE (topic, partition, name) WHERE (due IS NOT NULL);

CREATE UNIQUE INDEX headrace_queue_message_id ON headrace.headrace_queue_message USING btree (((topic + 0)), id, ((partition + 0)), ((name || ''::text)));

CREATE INDEX headrace_queue_status_until ON headrace.headrace_queue_status USING btree (until);

CREATE INDEX message_inbox_at ON public.message_inbox USING btree (at);

