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

CREATE FUNCTION public.headrace_queue_acknowledge(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_from bigint[], p_to bigint[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
  removed bigint;
  total bigint := 0;
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "public".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  for i in 1..cardinality(p_from) loop
    delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position between p_from[i] and p_to[i] and (p_partition >= 0 or m.holder = p_epoch);
    get diagnostics removed = row_count;
    total := total + removed;
  end loop;
  update "public".headrace_queue_place q set gone = gone + total where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
end $$;

CREATE FUNCTION public.headrace_queue_append(p_topic integer, p_partitions integer[], p_messages json) RETURNS TABLE(ord bigint, state integer)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
begin
  perform "public".headrace_queue_lock(p_topic, p_partitions);
  -- What is due was published before: it keeps its place.
  perform "public".headrace_queue_promote(p_topic, d.partition, d.name) from (
    select distinct m.partition, m.name from "public".headrace_queue_message m
    where m.topic = p_topic and m.partition = any (p_partitions) and m.due <= (extract(epoch from clock_timestamp()) * 1000)::bigint) d;
  return query
  with given as (
    select * from rows from (json_to_recordset(p_messages) as (p integer, i text, k text, h text, b text, t bigint, a bigint))
      with ordinality as given (p, i, k, h, b, t, a, ord)
  ), part as materialized (
    select q.partition, min(m.messages_max - (q.next - 1 - l.gone + q.delayed)) as room
    from "public".headrace_queue_part q join "public".headrace_queue_place l using (topic, partition, name) join "public".headrace_queue_topic m on m.n = q.topic
    where q.topic = p_topic and q.partition = any (p_partitions) group by q.partition
  ), known as (
    select given.*, part.room, coalesce(a > (extract(epoch from clock_timestamp()) * 1000)::bigint, false) as late,
      exists (select from "public".headrace_queue_message m where m.topic = p_topic and m.id = i and m.partition = p) as waits
    from given join part on part.partition = p
  ), first as (
    select *, not waits and row_number() over (partition by p, i order by known.ord) = 1 as fresh from known
  ), fitting as (
    select *, fresh and count(*) filter (where fresh) over (partition by p order by first.ord) <= room as keeps from first
  ), placed as (
    -- Windows, and no join of the messages with themselves: the planner, which cannot know how many there are, would loop over them.
    select *, count(*) filter (where keeps) over (partition by p, late order by fitting.ord) as nth, bool_or(keeps) over (partition by p, i) as kept
    from fitting
  ), put as (
    insert into "public".headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, available_at, due, origin)
    select p_topic, p, q.name, at, i, k, h, b, t, a, case when late then a end, at
    from placed join "public".headrace_queue_part q on q.topic = p_topic and q.partition = p,
      lateral (select case when late then q.first - nth else q.next - 1 + nth end as at) o
    where keeps
  ), moved as (
    update "public".headrace_queue_part q set next = q.next + c.now, delayed = q.delayed + c.later, first = q.first - c.later, waiting = false
    from (select p, count(*) filter (where not late) as now, count(*) filter (where late) as later from placed where keeps group by p) c
    where q.topic = p_topic and q.partition = c.p
  )
  select placed.ord, case when keeps then 0 when waits or kept then 1 else 2 end from placed order by placed.ord;
end $$;

CREATE FUNCTION public.headrace_queue_append_due(p_topic integer, p_partition integer, p_message json, p_schedule text, p_at bigint) RETURNS integer
    LANGUAGE plpgsql
    AS $$
declare
  done integer;
begin
  insert into "public".headrace_queue_schedule (name, at) values (p_schedule, p_at) on conflict do nothing;
  if found then return 1; end if;
  perform 1 from "public".headrace_queue_schedule where name = p_schedule and at < p_at for update;
  if not found then return 1; end if;
  select a.state into done from "public".headrace_queue_append(p_topic, array[p_partition], json_build_array(p_message)) a;
  if done < 2 then update "public".headrace_queue_schedule set at = p_at where name = p_schedule; end if;
  return done;
end $$;

CREATE FUNCTION public.headrace_queue_bury(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_code text, p_reason text, p_attempts integer) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "public".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  with gone as (delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = p_position returning *), letter as (
    insert into "public".headrace_queue_dead (topic, name, partition, position, id, key, headers, body, published_at, available_at, redriven, origin, code, reason, attempts, died_at)
    select topic, name, partition, position, id, key, headers, body, published_at, available_at, redriven, origin, p_code, p_reason, p_attempts, (extract(epoch from clock_timestamp()) * 1000)::bigint from gone)
  update "public".headrace_queue_place q set gone = q.gone + (select count(*) from gone) where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
end $$;

CREATE FUNCTION public.headrace_queue_cancel(p_topic integer, p_ids text[]) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
declare
  r record;
  l "public".headrace_queue_place;
  at bigint;
  cancelled text[] := '{}';
begin
  for r in select partition, name, id from "public".headrace_queue_message where topic = p_topic and id = any (p_ids) order by partition, name loop
    perform "public".headrace_queue_lock(p_topic, array[r.partition]);
    select * into l from "public".headrace_queue_place q where q.topic = p_topic and q.partition = r.partition and q.name = r.name for update;
    delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = r.partition and m.name = r.name and m.id = r.id
      and m.holder is null and (r.partition < 0 or m.position < 0 or m.position > l.taken or not l.held) returning m.position into at;
    continue when not found;
    cancelled := cancelled || r.id;
    if at > 0 then
      update "public".headrace_queue_place q set gone = gone + 1 where q.topic = p_topic and q.partition = r.partition and q.name = r.name;
    elsif at >= -1099511627776 then
      update "public".headrace_queue_part q set delayed = delayed - 1 where q.topic = p_topic and q.partition = r.partition and q.name = r.name;
    end if;
  end loop;
  return (select count(distinct c) from unnest(cancelled) c);
end $$;

CREATE FUNCTION public.headrace_queue_declare(p_name text, p_partitions integer, p_max bigint, p_groups text[]) RETURNS TABLE(n integer, partitions integer)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
declare
  t "public".headrace_queue_topic;
begin
  perform pg_advisory_xact_lock(hashtextextended('headrace_queue ' || p_name, 0));
  select * into t from "public".headrace_queue_topic q where q.name = p_name;
  if not found then
    insert into "public".headrace_queue_topic (name, partitions, messages_max) values (p_name, p_partitions, p_max) returning * into t;
  elsif t.partitions = p_partitions and t.messages_max <> p_max then
    update "public".headrace_queue_topic q set messages_max = p_max where q.n = t.n;
  end if;
  if t.partitions = p_partitions then
    with added as (
      insert into "public".headrace_queue_group (topic, name) select t.n, g from unnest(p_groups) g on conflict do nothing returning name
    ), part as (
      insert into "public".headrace_queue_part (topic, partition, name) select t.n, i, name from added, generate_series(-3, t.partitions - 1) i
    )
    insert into "public".headrace_queue_place (topic, partition, name) select t.n, i, name from added, generate_series(-3, t.partitions - 1) i;
  end if;
  return query select t.n, t.partitions;
end $$;

CREATE FUNCTION public.headrace_queue_extend(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_ttl_ms integer) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
declare
  till timestamptz := clock_timestamp() + p_ttl_ms * interval '1 millisecond';
  dead bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  if p_partition >= 0 then
    update "public".headrace_queue_place q set ends = till where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch and q.held;
    return found;
  end if;
  for dead in select epoch from "public".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch <> p_epoch and m.ends < clock_timestamp() loop
    perform "public".headrace_queue_leave(p_topic, p_partition, p_group, dead, null, true);
  end loop;
  update "public".headrace_queue_member m set ends = till where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  return found;
end $$;

CREATE FUNCTION public.headrace_queue_hold(p_topic integer, p_partition integer, p_group text, p_epoch bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
  perform 1 from "public".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group and (p_partition < 0 or q.epoch = p_epoch and q.held) for update;
  if found and p_partition < 0 then
    perform 1 from "public".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  end if;
  if not found then raise exception 'the lease is over' using errcode = 'HR001'; end if;
end $$;

CREATE FUNCTION public.headrace_queue_keep_status(p_topic integer, p_group text, p_id text, p_status text, p_retention_ms bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  delete from "public".headrace_queue_status where ctid = any (array(
    select ctid from "public".headrace_queue_status where until < (extract(epoch from clock_timestamp()) * 1000)::bigint order by until limit 10 for update skip locked));
  insert into "public".headrace_queue_status (topic, name, id, status, until) values (p_topic, p_group, p_id, p_status, (extract(epoch from clock_timestamp()) * 1000)::bigint + p_retention_ms)
    on conflict (topic, name, id) do update set status = excluded.status, until = excluded.until;
  perform pg_notify('headrace_queue', p_topic || ' ' || p_group || ' ' || p_id);
end $$;

CREATE FUNCTION public.headrace_queue_lease(p_topic integer, p_partition integer, p_group text, p_ttl_ms integer) RETURNS TABLE(epoch bigint)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
declare
  l "public".headrace_queue_place;
  stamp timestamptz;
  till timestamptz;
begin
  select * into l from "public".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group for update;
  if not found then return; end if;
  stamp := clock_timestamp();
  till := stamp + p_ttl_ms * interval '1 millisecond';
  if p_partition >= 0 and l.held and l.ends > stamp then return query select null::bigint; return; end if;
  -- It was not released: its holder died, or stands still.
  if p_partition >= 0 and l.held then
    update "public".headrace_queue_message m set interrupted = true where m.topic = p_topic and m.partition = p_partition and m.name = p_group and position between 1 and l.taken;
  end if;
  l.epoch := greatest(l.epoch + 1, (extract(epoch from stamp) * 1000000)::bigint);
  update "public".headrace_queue_place q set epoch = l.epoch, held = p_partition >= 0, taken = case when p_partition < 0 then taken else 0 end, ends = till where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  if p_partition < 0 then insert into "public".headrace_queue_member (topic, name, epoch, ends) values (p_topic, p_group, l.epoch, till); end if;
  return query select l.epoch;
end $$;

CREATE FUNCTION public.headrace_queue_leave(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_turn bigint, p_died boolean) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
  freed boolean := false;
begin
  if p_partition >= 0 then
    update "public".headrace_queue_place q set held = false where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch;
    return;
  end if;
  perform 1 from "public".headrace_queue_place q where q.topic = p_topic and q.name = p_group and q.partition < 0 order by q.partition for update;
  if p_turn is null then
    delete from "public".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch and (not p_died or m.ends < clock_timestamp());
  else
    update "public".headrace_queue_member m set turn = p_turn + 1 where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  end if;
  if not found then return; end if;
  for p_partition in -3..-1 loop
    with free as (
      update "public".headrace_queue_message m set holder = null, interrupted = interrupted or p_died where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.holder = p_epoch and (p_turn is null or m.turn = p_turn) returning position)
    update "public".headrace_queue_place q set taken = least(taken, (select min(position) - 1 from free)) where q.topic = p_topic and q.partition = p_partition and q.name = p_group and exists (select from free);
    freed := freed or found;
  end loop;
  if freed then perform pg_notify('headrace_queue', p_topic || ' -1'); end if;
end $$;

CREATE FUNCTION public.headrace_queue_lock(p_topic integer, p_partitions integer[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
  q "public".headrace_queue_part;
begin
  for q in select * from "public".headrace_queue_part where topic = p_topic and partition = any (p_partitions) order by partition, name for update loop
    if q.waiting then perform pg_notify('headrace_queue', p_topic || ' ' || greatest(q.partition, -1)); end if;
  end loop;
end $$;

CREATE FUNCTION public.headrace_queue_promote(p_topic integer, p_partition integer, p_group text) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
  perform "public".headrace_queue_lock(p_topic, array[p_partition]);
  with due as (
    select position, row_number() over (order by due, position desc) as nth from "public".headrace_queue_message m
    where m.topic = p_topic and m.partition = p_partition and m.name = p_group and due <= (extract(epoch from clock_timestamp()) * 1000)::bigint order by due, position desc limit 1000
  ), moved as (
    update "public".headrace_queue_message m set position = q.next - 1 + nth, due = null, origin = case when origin < 1 then q.next - 1 + nth else origin end
    from due, "public".headrace_queue_part q where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = due.position and q.topic = p_topic and q.partition = p_partition and q.name = p_group
  )
  update "public".headrace_queue_part q set next = q.next + c.n, delayed = q.delayed - c.counted, waiting = false
  from (select count(*) as n, count(*) filter (where position >= -1099511627776) as counted from due) c where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
end $$;

CREATE FUNCTION public.headrace_queue_publish(p_topic integer, p_messages json) RETURNS TABLE(state integer)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
begin
  perform pg_notify('headrace_queue', p_topic || ' ' || p) from (select distinct greatest(p, -1) as p from json_to_recordset(p_messages) as (p integer)) d;
  return query
  with given as (
    select g.*, row_number() over () as ord,
      exists (select from "public".headrace_queue_message m where m.topic = p_topic and m.id = i and m.partition = p) as waits,
      (select max(q.next - 1 - l.gone) from "public".headrace_queue_part q join "public".headrace_queue_place l using (topic, partition, name)
        where q.topic = p_topic and q.partition = p) >= (select messages_max from "public".headrace_queue_topic where n = p_topic) as is_full
    from json_to_recordset(p_messages) as g (p integer, i text, k text, h text, b text, t bigint, a bigint)
  ), put as (
    insert into "public".headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, available_at, due, origin)
    select p_topic, p, q.name, -1099511627776 - nextval('"public".headrace_queue_outside'), i, k, h, b, t, a, greatest(a, (extract(epoch from clock_timestamp()) * 1000)::bigint), 0
    from given join "public".headrace_queue_group q on q.topic = p_topic where not waits and not is_full order by ord
    on conflict do nothing
  )
  select case when waits then 1 when is_full then 2 else 0 end from given order by ord;
end $$;

CREATE FUNCTION public.headrace_queue_purge(p_topic integer, p_group text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
declare
  p_partition integer;
  removed bigint;
  purged bigint := 0;
begin
  for p_partition in select partition from "public".headrace_queue_place q where q.topic = p_topic and q.name = p_group order by partition for update loop
    delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > 0;
    get diagnostics removed = row_count;
    update "public".headrace_queue_place q set gone = gone + removed where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
    purged := purged + removed;
  end loop;
  return purged;
end $$;

CREATE FUNCTION public.headrace_queue_put_back(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_attempts integer, p_crashes integer, p_delay_ms bigint) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
  q "public".headrace_queue_part;
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "public".headrace_queue_lock(p_topic, array[p_partition]);
  select * into q from "public".headrace_queue_part r where r.topic = p_topic and r.partition = p_partition and r.name = p_group;
  perform "public".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  update "public".headrace_queue_message m set position = q.first - 1, due = (extract(epoch from clock_timestamp()) * 1000)::bigint + p_delay_ms, holder = null, attempts = p_attempts, crashes = p_crashes, interrupted = false
    where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = p_position;
  if not found then return; end if;
  update "public".headrace_queue_part r set first = first - 1, delayed = delayed + 1, waiting = false where r.topic = p_topic and r.partition = p_partition and r.name = p_group;
  update "public".headrace_queue_place l set gone = gone + 1 where l.topic = p_topic and l.partition = p_partition and l.name = p_group;
end $$;

CREATE FUNCTION public.headrace_queue_record(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_positions bigint[], p_attempts integer[], p_crashes integer[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform "public".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  update "public".headrace_queue_message m set attempts = t.attempts, crashes = t.crashes, interrupted = false
    from unnest(p_positions, p_attempts, p_crashes) t (at, attempts, crashes) where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position = t.at;
end $$;

CREATE FUNCTION public.headrace_queue_redrive(p_topic integer, p_group text, p_letters bigint[], p_limit integer) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
declare
  chosen bigint[];
begin
  select array_agg(n) into chosen from (
    select n from "public".headrace_queue_dead d where d.topic = p_topic and d.name = p_group and (p_letters is null or d.n = any (p_letters))
    order by partition, origin limit p_limit) c;
  perform "public".headrace_queue_lock(p_topic, (select array_agg(distinct partition) from "public".headrace_queue_dead where n = any (chosen)));
  with back as (
    delete from "public".headrace_queue_dead where n = any (chosen) returning *
  ), placed as (
    -- Its publisher may have sent it again: then it waits already.
    select b.*, row_number() over (partition by b.partition order by b.origin) as nth from (
      select distinct on (partition, id) * from back where not exists (
        select from "public".headrace_queue_message m where m.topic = p_topic and m.id = back.id and m.partition = back.partition and m.name = p_group)
      order by partition, id, origin) b
  ), put as (
    insert into "public".headrace_queue_message (topic, partition, name, position, id, key, headers, body, published_at, available_at, redriven, origin)
    select p_topic, partition, p_group, q.next - 1 + nth, id, key, headers, body, published_at, available_at, redriven + 1, origin
    from placed join "public".headrace_queue_part q using (topic, partition, name)
  )
  update "public".headrace_queue_part q set next = q.next + c.n, waiting = false
  from (select partition, count(*) as n from placed group by partition) c where q.topic = p_topic and q.partition = c.partition and q.name = p_group;
  return coalesce(cardinality(chosen), 0);
end $$;

CREATE FUNCTION public.headrace_queue_take(p_topic integer, p_partitions integer[], p_group text, p_epoch bigint, p_after bigint, p_max integer, p_bytes bigint, p_turn bigint) RETURNS TABLE(due_ms bigint, partition integer, "position" bigint, id text, key text, headers text, body text, published_at bigint, available_at bigint, attempts integer, crashes integer, interrupted boolean, redriven integer)
    LANGUAGE plpgsql
    AS $$
#variable_conflict use_column
declare
  p_partition integer;
  there boolean := false;
  next_due bigint;
  after bigint := p_after;
  upto bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  next_due := (select min(d.due) from unnest(p_partitions) p, lateral (
    select m.due from "public".headrace_queue_message m
    where m.topic = p_topic and m.partition = p and m.name = p_group and m.due is not null order by m.due limit 1) d);
  if next_due <= (extract(epoch from clock_timestamp()) * 1000)::bigint then
    for p_partition in select p from unnest(p_partitions) p order by p loop perform "public".headrace_queue_promote(p_topic, p_partition, p_group); end loop;
  end if;
  for attempt in 1..2 loop
    foreach p_partition in array p_partitions loop
      if p_partition < 0 then select taken into after from "public".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group; end if;
      there := exists (select from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.holder is null)
        and not (select paused from "public".headrace_queue_group g where g.topic = p_topic and g.name = p_group);
      exit when there;
    end loop;
    exit when there;
    if attempt = 1 then perform 1 from "public".headrace_queue_part q where q.topic = p_topic and q.partition = any (p_partitions) and q.name = p_group order by q.partition for update; end if;
  end loop;
  perform "public".headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  if not there then
    update "public".headrace_queue_part q set waiting = true where q.topic = p_topic and q.partition = any (p_partitions) and q.name = p_group and not q.waiting;
    -- Looked at again: under the lock, nothing that is put back meanwhile is missed.
    return query select (select min(d.due) from unnest(p_partitions) p, lateral (
    select m.due from "public".headrace_queue_message m
    where m.topic = p_topic and m.partition = p and m.name = p_group and m.due is not null order by m.due limit 1) d) - (extract(epoch from clock_timestamp()) * 1000)::bigint, null::integer, null::bigint, null, null, null, null, null::bigint, null::bigint, null::integer, null::integer, null::boolean, null::integer;
    return;
  end if;
  if p_partition < 0 then
    -- It comes late: its client has given it up, and would not hear what it gave.
    if (select m.turn > p_turn from "public".headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch) then return; end if;
    select taken into after from "public".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  end if;
  -- The last of them; then the same range again, which is an index scan whatever the planner knows of a table that fills and empties.
  select max(c.at) into upto from (
    select n.position as at, sum(octet_length(n.body)) over (order by n.position) as bytes, row_number() over (order by n.position) as nth from (
      select m.position, m.body from "public".headrace_queue_message m
      where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.holder is null order by m.position limit p_max) n) c
  where c.bytes <= p_bytes or c.nth = 1;
  -- Others may have taken all of it meanwhile.
  if upto is null then return; end if;
  update "public".headrace_queue_place q set taken = upto where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  if p_partition < 0 then
    return query with claimed as (
      update "public".headrace_queue_message m set holder = p_epoch, turn = p_turn where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.position <= upto and m.holder is null returning m.*)
    select null::bigint, m.partition, m.position, m.id, m.key, m.headers, m.body, m.published_at, m.available_at, m.attempts, m.crashes, m.interrupted, m.redriven
      from claimed m order by m.position;
  else
    return query select null::bigint, m.partition, m.position, m.id, m.key, m.headers, m.body, m.published_at, m.available_at, m.attempts, m.crashes, m.interrupted, m.redriven
      from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.name = p_group and m.position > after and m.position <= upto order by m.position;
  end if;
end $$;

SET default_tablespace = '';

SET default_table_access_method = heap;

CREATE TABLE public.billed (
    id character varying(40)
);

CREATE TABLE public.headrace_blocked_key (
    key text NOT NULL COLLATE pg_catalog."C",
    retry_at bigint
);

CREATE TABLE public.headrace_branch (
    gid text NOT NULL COLLATE pg_catalog."C",
    participant text NOT NULL COLLATE pg_catalog."C",
    committed boolean NOT NULL,
    at timestamp with time zone DEFAULT now() NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_command (
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    parked boolean NOT NULL,
    digest text NOT NULL,
    units bigint NOT NULL,
    entry text NOT NULL
);

CREATE TABLE public.headrace_dead_letter (
    "position" bigint NOT NULL,
    key text NOT NULL COLLATE pg_catalog."C",
    blocks boolean NOT NULL,
    letter text NOT NULL
);

CREATE TABLE public.headrace_decision (
    gid text NOT NULL COLLATE pg_catalog."C",
    verdict text NOT NULL COLLATE pg_catalog."C",
    participants text NOT NULL,
    decided_at bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_epoch (
    deployment text NOT NULL COLLATE pg_catalog."C",
    part bigint NOT NULL,
    epoch bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_event (
    n bigint NOT NULL,
    event text NOT NULL
);

CREATE TABLE public.headrace_home (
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
    CONSTRAINT headrace_home_one_check CHECK (one)
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_meta (
    name text NOT NULL COLLATE pg_catalog."C",
    value bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_node (
    name text NOT NULL COLLATE pg_catalog."C",
    life text NOT NULL,
    joined bigint NOT NULL,
    beat bigint NOT NULL,
    beat_at timestamp with time zone NOT NULL,
    draining boolean NOT NULL,
    about text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_outcome_0 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE public.headrace_outcome_1 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE public.headrace_outcome_2 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE public.headrace_queue_dead (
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
);

ALTER TABLE public.headrace_queue_dead ALTER COLUMN n ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.headrace_queue_dead_n_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.headrace_queue_group (
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    paused boolean DEFAULT false NOT NULL
);

CREATE TABLE public.headrace_queue_member (
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL,
    turn bigint DEFAULT 0 NOT NULL,
    ends timestamp with time zone NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_queue_message (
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
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

CREATE TABLE public.headrace_queue_meta (
    version integer NOT NULL
);

CREATE SEQUENCE public.headrace_queue_outside
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

CREATE TABLE public.headrace_queue_part (
    topic integer NOT NULL,
    partition integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    next bigint DEFAULT 1 NOT NULL,
    first bigint DEFAULT 0 NOT NULL,
    delayed bigint DEFAULT 0 NOT NULL,
    waiting boolean DEFAULT false NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_queue_place (
    topic integer NOT NULL,
    partition integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    gone bigint DEFAULT 0 NOT NULL,
    taken bigint DEFAULT 0 NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    held boolean DEFAULT false NOT NULL,
    ends timestamp with time zone DEFAULT now() NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_queue_schedule (
    name text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL
);

CREATE TABLE public.headrace_queue_status (
    topic integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    until bigint NOT NULL
);

CREATE TABLE public.headrace_queue_topic (
    n integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    partitions integer NOT NULL,
    messages_max bigint NOT NULL
);

ALTER TABLE public.headrace_queue_topic ALTER COLUMN n ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.headrace_queue_topic_n_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

CREATE TABLE public.headrace_stale (
    place integer NOT NULL,
    batch bigint NOT NULL,
    keys text NOT NULL
)
WITH (fillfactor='50');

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

INSERT INTO public.billed VALUES ('done-b');
INSERT INTO public.billed VALUES ('done-f');
INSERT INTO public.billed VALUES ('done-d');
INSERT INTO public.billed VALUES ('leased');
INSERT INTO public.billed VALUES ('done-e');
INSERT INTO public.billed VALUES ('done-a');
INSERT INTO public.billed VALUES ('done-c');

INSERT INTO public.headrace_branch VALUES ('shop_n_8h390aw0_aq0b2i_b', 'shop', true, '2026-12-25 21:54:26.39322+00');

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.headrace_queue_dead OVERRIDING SYSTEM VALUE VALUES (2, 1, 'billing', 1, 1, 'dead', 'x', '{"type":"order"}', '{"id":"dead"}', 1798235664409, NULL, 0, 1, 'handler-failed', 'no money', 1, 1798235664500);

INSERT INTO public.headrace_queue_group VALUES (1, 'mail', true);
INSERT INTO public.headrace_queue_group VALUES (1, 'billing', false);

INSERT INTO public.headrace_queue_member VALUES (1, 'billing', 1798235665077353, 0, '2026-12-25 21:54:35.077353+00');

INSERT INTO public.headrace_queue_message VALUES (1, 1, 'mail', 1, 'dead', 'x', '{"type":"order"}', '{"id":"dead"}', 1798235664409, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'mail', 1, 'redriven', 'y', '{"type":"order"}', '{"id":"redriven"}', 1798235664426, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'mail', 2, 'retried', 'r', '{"type":"order"}', '{"id":"retried"}', 1798235665049, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'billing', 2, 'leased', 'l', '{"type":"order"}', '{"id":"leased"}', 1798235665054, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'mail', 2, 'leased', 'l', '{"type":"order"}', '{"id":"leased"}', 1798235665054, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'mail', 3, 'done-a', 'a', '{"type":"order"}', '{"id":"done-a"}', 1798235665057, NULL, NULL, NULL, NULL, 0, 0, false, 0, 3);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', 1, 'done-b', 'b', '{"type":"order"}', '{"id":"done-b"}', 1798235665059, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'mail', 4, 'done-c', 'c', '{"type":"order"}', '{"id":"done-c"}', 1798235665061, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', 2, 'done-d', 'd', '{"type":"order"}', '{"id":"done-d"}', 1798235665065, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', 3, 'done-e', 'e', '{"type":"order"}', '{"id":"done-e"}', 1798235665069, NULL, NULL, NULL, NULL, 0, 0, false, 0, 3);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'mail', 3, 'done-f', 'f', '{"type":"order"}', '{"id":"done-f"}', 1798235665073, NULL, NULL, NULL, NULL, 0, 0, false, 0, 3);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'billing', 2, 'retried', 'r', '{"type":"order"}', '{"id":"retried"}', 1798235665049, NULL, NULL, NULL, NULL, 1, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'billing', 4, 'redriven', 'y', '{"type":"order"}', '{"id":"redriven"}', 1798235664426, NULL, NULL, NULL, NULL, 0, 0, false, 1, 1);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'billing', 5, 'waiting-a', 'a', '{"type":"order"}', '{"id":"waiting-a"}', 1798235665814, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'mail', 5, 'waiting-a', 'a', '{"type":"order"}', '{"id":"waiting-a"}', 1798235665814, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'billing', 4, 'waiting-b', 'b', '{"type":"order"}', '{"id":"waiting-b"}', 1798235665825, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', 4, 'waiting-b', 'b', '{"type":"order"}', '{"id":"waiting-b"}', 1798235665825, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'billing', 6, 'waiting-c', 'c', '{"type":"order"}', '{"id":"waiting-c"}', 1798235665831, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 'mail', 6, 'waiting-c', 'c', '{"type":"order"}', '{"id":"waiting-c"}', 1798235665831, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'billing', 5, 'waiting-d', 'd', '{"type":"order"}', '{"id":"waiting-d"}', 1798235665836, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', 5, 'waiting-d', 'd', '{"type":"order"}', '{"id":"waiting-d"}', 1798235665836, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'billing', 6, 'waiting-e', 'e', '{"type":"order"}', '{"id":"waiting-e"}', 1798235665841, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', 6, 'waiting-e', 'e', '{"type":"order"}', '{"id":"waiting-e"}', 1798235665841, NULL, NULL, NULL, NULL, 0, 0, false, 0, 6);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'billing', 5, 'waiting-f', 'f', '{"type":"order"}', '{"id":"waiting-f"}', 1798235665847, NULL, NULL, NULL, NULL, 0, 0, false, 0, 5);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 'mail', 4, 'waiting-f', 'f', '{"type":"order"}', '{"id":"waiting-f"}', 1798235665847, NULL, NULL, NULL, NULL, 0, 0, false, 0, 4);
INSERT INTO public.headrace_queue_message VALUES (1, -1, 'billing', 1, 'keyless-1', '', '{"type":"order"}', '{"id":"keyless-1"}', 1798235665857, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO public.headrace_queue_message VALUES (1, -1, 'mail', 1, 'keyless-1', '', '{"type":"order"}', '{"id":"keyless-1"}', 1798235665857, NULL, NULL, NULL, NULL, 0, 0, false, 0, 1);
INSERT INTO public.headrace_queue_message VALUES (1, -1, 'billing', 2, 'keyless-2', '', '{"type":"order"}', '{"id":"keyless-2"}', 1798235665865, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, -1, 'mail', 2, 'keyless-2', '', '{"type":"order"}', '{"id":"keyless-2"}', 1798235665865, NULL, NULL, NULL, NULL, 0, 0, false, 0, 2);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'billing', -1, 'far', 'z', '{}', '1', 1798235665870, 7258118400000, 7258118400000, NULL, NULL, 0, 0, false, 0, -1);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', -1, 'far', 'z', '{}', '1', 1798235665870, 7258118400000, 7258118400000, NULL, NULL, 0, 0, false, 0, -1);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'billing', -2, 'delayed', 'd', '{"type":"order"}', '{"id":"delayed"}', 1798235666409, 1798235671409, 1798235671409, NULL, NULL, 0, 0, false, 0, -2);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 'mail', -2, 'delayed', 'd', '{"type":"order"}', '{"id":"delayed"}', 1798235666409, 1798235671409, 1798235671409, NULL, NULL, 0, 0, false, 0, -2);

INSERT INTO public.headrace_queue_meta VALUES (1);

INSERT INTO public.headrace_queue_part VALUES (1, -3, 'mail', 1, 0, 0, false);
INSERT INTO public.headrace_queue_part VALUES (1, -2, 'mail', 1, 0, 0, false);
INSERT INTO public.headrace_queue_part VALUES (1, -3, 'billing', 1, 0, 0, true);
INSERT INTO public.headrace_queue_part VALUES (1, -2, 'billing', 1, 0, 0, true);
INSERT INTO public.headrace_queue_part VALUES (1, 0, 'mail', 5, 0, 0, false);
INSERT INTO public.headrace_queue_part VALUES (1, 0, 'billing', 6, 0, 0, true);
INSERT INTO public.headrace_queue_part VALUES (1, -1, 'mail', 3, 0, 0, false);
INSERT INTO public.headrace_queue_part VALUES (1, -1, 'billing', 3, 0, 0, true);
INSERT INTO public.headrace_queue_part VALUES (1, 2, 'billing', 7, -2, 2, false);
INSERT INTO public.headrace_queue_part VALUES (1, 2, 'mail', 7, -2, 2, false);
INSERT INTO public.headrace_queue_part VALUES (1, 1, 'mail', 7, 0, 0, false);
INSERT INTO public.headrace_queue_part VALUES (1, 1, 'billing', 7, 0, 0, true);

INSERT INTO public.headrace_queue_place VALUES (1, -3, 'billing', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, -2, 'billing', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, -3, 'mail', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, -2, 'mail', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, -1, 'mail', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, 0, 'mail', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, 1, 'mail', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, 2, 'mail', 0, 0, 0, false, '2026-12-25 21:54:24.39763+00');
INSERT INTO public.headrace_queue_place VALUES (1, -1, 'billing', 0, 0, 1798235665077353, false, '2026-12-25 21:54:35.077353+00');
INSERT INTO public.headrace_queue_place VALUES (1, 0, 'billing', 2, 3, 1798235665084894, true, '2026-12-25 21:54:35.084894+00');
INSERT INTO public.headrace_queue_place VALUES (1, 1, 'billing', 3, 4, 1798235665085761, true, '2026-12-25 21:54:35.085761+00');
INSERT INTO public.headrace_queue_place VALUES (1, 2, 'billing', 3, 6, 1798235665083298, true, '2026-12-25 21:54:35.083298+00');

INSERT INTO public.headrace_queue_schedule VALUES ('yearly', 1767225600000);

INSERT INTO public.headrace_queue_topic OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 3, 1000000);

INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-b', 1798235665132);
INSERT INTO public.message_inbox VALUES ('orders/billing/0/done-f', 1798235665142);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-d', 1798235665167);
INSERT INTO public.message_inbox VALUES ('orders/billing/1/leased', 1798235665168);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-e', 1798235665168);
INSERT INTO public.message_inbox VALUES ('orders/billing/1/done-a', 1798235665184);
INSERT INTO public.message_inbox VALUES ('orders/billing/1/done-c', 1798235665186);

INSERT INTO public.message_inbox_owner VALUES ('orders/billing/2', 1798235665083298);
INSERT INTO public.message_inbox_owner VALUES ('orders/billing/1', 1798235665085761);
INSERT INTO public.message_inbox_owner VALUES ('orders/billing/0', 1798235665084894);

INSERT INTO public.message_outbox OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 'outbox', 'a', '{}', '{"id":"outbox"}', 1798235666386, NULL, NULL);

SELECT pg_catalog.setval('public.headrace_queue_dead_n_seq', 2, true);

SELECT pg_catalog.setval('public.headrace_queue_outside', 1, false);

SELECT pg_catalog.setval('public.headrace_queue_topic_n_seq', 1, true);

SELECT pg_catalog.setval('public.message_outbox_n_seq', 1, true);

ALTER TABLE ONLY public.headrace_blocked_key
    ADD CONSTRAINT headrace_blocked_key_pkey PRIMARY KEY (key);

ALTER TABLE ONLY public.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY public.headrace_command
    ADD CONSTRAINT headrace_command_id_key UNIQUE (id);

ALTER TABLE ONLY public.headrace_command
    ADD CONSTRAINT headrace_command_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY public.headrace_dead_letter
    ADD CONSTRAINT headrace_dead_letter_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY public.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY public.headrace_epoch
    ADD CONSTRAINT headrace_epoch_key PRIMARY KEY (deployment, part);

ALTER TABLE ONLY public.headrace_event
    ADD CONSTRAINT headrace_event_pkey PRIMARY KEY (n);

ALTER TABLE ONLY public.headrace_home
    ADD CONSTRAINT headrace_home_pkey PRIMARY KEY (one);

ALTER TABLE ONLY public.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_node
    ADD CONSTRAINT headrace_node_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_outcome_0
    ADD CONSTRAINT headrace_outcome_0_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.headrace_outcome_1
    ADD CONSTRAINT headrace_outcome_1_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.headrace_outcome_2
    ADD CONSTRAINT headrace_outcome_2_pkey PRIMARY KEY (id);

ALTER TABLE ONLY public.headrace_queue_dead
    ADD CONSTRAINT headrace_queue_dead_pkey PRIMARY KEY (n);

ALTER TABLE ONLY public.headrace_queue_group
    ADD CONSTRAINT headrace_queue_group_pkey PRIMARY KEY (topic, name);

ALTER TABLE ONLY public.headrace_queue_member
    ADD CONSTRAINT headrace_queue_member_pkey PRIMARY KEY (topic, name, epoch);

ALTER TABLE ONLY public.headrace_queue_message
    ADD CONSTRAINT headrace_queue_message_pkey PRIMARY KEY (topic, partition, name, "position");

ALTER TABLE ONLY public.headrace_queue_part
    ADD CONSTRAINT headrace_queue_part_pkey PRIMARY KEY (topic, partition, name);

ALTER TABLE ONLY public.headrace_queue_place
    ADD CONSTRAINT headrace_queue_place_pkey PRIMARY KEY (topic, partition, name);

ALTER TABLE ONLY public.headrace_queue_schedule
    ADD CONSTRAINT headrace_queue_schedule_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_queue_status
    ADD CONSTRAINT headrace_queue_status_pkey PRIMARY KEY (topic, name, id);

ALTER TABLE ONLY public.headrace_queue_topic
    ADD CONSTRAINT headrace_queue_topic_name_key UNIQUE (name);

ALTER TABLE ONLY public.headrace_queue_topic
    ADD CONSTRAINT headrace_queue_topic_pkey PRIMARY KEY (n);

ALTER TABLE ONLY public.headrace_stale
    ADD CONSTRAINT headrace_stale_pkey PRIMARY KEY (place);

ALTER TABLE ONLY public.message_inbox_owner
    ADD CONSTRAINT message_inbox_owner_pkey PRIMARY KEY (scope);

ALTER TABLE ONLY public.message_inbox
    ADD CONSTRAINT message_inbox_pkey PRIMARY KEY (mark);

ALTER TABLE ONLY public.message_outbox_owner
    ADD CONSTRAINT message_outbox_owner_pkey PRIMARY KEY (scope);

ALTER TABLE ONLY public.message_outbox
    ADD CONSTRAINT message_outbox_pkey PRIMARY KEY (n);

CREATE INDEX headrace_command_parked ON public.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_queue_dead_group ON public.headrace_queue_dead USING btree (topic, name, partition);

CREATE INDEX headrace_queue_message_due ON public.headrace_queue_message USING btree (topic, partition, name, due) WHERE (due IS NOT NULL);

CREATE UNIQUE INDEX headrace_queue_message_id ON public.headrace_queue_message USING btree (topic, id, partition, name);

CREATE INDEX headrace_queue_status_until ON public.headrace_queue_status USING btree (until);

CREATE INDEX message_inbox_at ON public.message_inbox USING btree (at);

