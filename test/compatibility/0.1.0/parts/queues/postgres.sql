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

CREATE FUNCTION public.headrace_queue1_acknowledge(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
declare
  was bigint;
  slowest bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  update "public".headrace_queue_place q set acked = greatest(q.acked, p_position)
    where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch and q.held;
  if not found then return false; end if;
  select floor into was from "public".headrace_queue_trim f where f.topic = p_topic and f.partition = p_partition for update;
  select min(acked) into slowest from "public".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition;
  if slowest > was then
    delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.position > was and m.position <= slowest
      and m.position <> all (array(select o from "public".headrace_queue_place q, unnest(q.open) o where q.topic = p_topic and q.partition = p_partition));
    update "public".headrace_queue_trim f set floor = slowest where f.topic = p_topic and f.partition = p_partition;
  end if;
  return true;
end $$;

CREATE FUNCTION public.headrace_queue1_acknowledge_around(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_open bigint[]) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
declare
  before bigint[];
begin
  select q.open into before from "public".headrace_queue_place q
    where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch and q.held for update;
  if not found then return false; end if;
  update "public".headrace_queue_place q set open = p_open || array(select o from unnest(before) o where o > p_position order by o)
    where q.topic = p_topic and q.partition = p_partition and q.name = p_group;
  if not "public".headrace_queue1_acknowledge(p_topic, p_partition, p_group, p_epoch, p_position) then return false; end if;
  -- What is open no more, and gone for all other groups.
  delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.position = any (before)
    and m.position <= (select floor from "public".headrace_queue_trim f where f.topic = p_topic and f.partition = p_partition)
    and m.position <> all (array(select o from "public".headrace_queue_place q, unnest(q.open) o where q.topic = p_topic and q.partition = p_partition));
  return true;
end $$;

CREATE FUNCTION public.headrace_queue1_append(p_topic integer, p_partitions integer[], p_messages json) RETURNS TABLE(ord bigint, state integer, "position" bigint)
    LANGUAGE plpgsql
    AS $$
begin
  perform "public".headrace_queue1_lock(p_topic, p_partitions);
  return query
  with given as (
    select * from rows from (json_to_recordset(p_messages) as (p integer, i text, k text, h text, b text, t bigint, a bigint))
      with ordinality as given (p, i, k, h, b, t, a, ord)
  ), part as materialized (
    select q.partition, q.next, q.delayed, m.messages_max - (q.next - 1 + q.delayed - coalesce(
      (select min(acked) from "public".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition),
      (select floor from "public".headrace_queue_trim f where f.topic = p_topic and f.partition = q.partition))) as room
    from "public".headrace_queue_part q join "public".headrace_queue_topic m on m.n = q.topic
    where q.topic = p_topic and q.partition = any (p_partitions)
  ), known as (
    select given.*, part.next, part.room, coalesce(a > (extract(epoch from clock_timestamp()) * 1000)::bigint, false) as late,
      exists (select from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p and m.id = i and m.only_for is null)
      or (part.delayed > 0 and exists (select from "public".headrace_queue_delayed d where d.topic = p_topic and d.partition = p and d.id = i)) as waits
    from given join part on part.partition = p
  ), first as (
    select *, not waits and row_number() over (partition by p, i order by known.ord) = 1 as fresh from known
  ), fitting as (
    select *, fresh and count(*) filter (where fresh) over (partition by p order by first.ord) <= room as keeps from first
  ), placed as (
    -- Windows, and no join of the messages with themselves: the planner, which cannot know how many there are, would loop over them.
    select *, case when keeps and not late then next - 1 + count(*) filter (where keeps and not late) over (partition by p order by fitting.ord) end as at,
      bool_or(keeps) over (partition by p, i) as kept
    from fitting
  ), put as (
    insert into "public".headrace_queue_message (topic, partition, position, id, key, headers, body, published_at, available_at, origin)
    select p_topic, p, at, i, k, h, b, t, a, at from placed where at is not null
  ), later as (
    insert into "public".headrace_queue_delayed (topic, partition, id, key, headers, body, published_at, available_at)
    select p_topic, p, i, k, h, b, t, a from placed where keeps and late order by placed.ord
  ), moved as (
    update "public".headrace_queue_part q set next = q.next + c.now, delayed = q.delayed + c.later, waiting = false
    from (select p, count(at) as now, count(*) filter (where late) as later from placed where keeps group by p) c
    where q.topic = p_topic and q.partition = c.p
  )
  select placed.ord, case when keeps then 0 when waits or kept then 1 else 2 end, at from placed order by placed.ord;
end $$;

CREATE FUNCTION public.headrace_queue1_bury(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_message json) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
begin
  perform 1 from "public".headrace_queue_place q
    where q.topic = p_topic and q.partition = p_partition and q.name = p_group and q.epoch = p_epoch and q.held for share;
  if not found then return false; end if;
  insert into "public".headrace_queue_dead (topic, name, partition, position, id, key, headers, body, published_at, available_at, redriven, origin, malformed, code, reason, attempts, died_at)
    select p_topic, p_group, p_partition, p_position, i, k, h, b, t, a, r,
      coalesce((select origin from "public".headrace_queue_message o where o.topic = p_topic and o.partition = p_partition and o.position = p_position), p_position),
      m, c, w, n, (extract(epoch from clock_timestamp()) * 1000)::bigint
    from json_to_record(p_message) as d (i text, k text, h text, b text, t bigint, a bigint, r integer, m text, c text, w text, n integer)
    on conflict (topic, name, partition, position) do nothing;
  return true;
end $$;

CREATE FUNCTION public.headrace_queue1_declare(p_name text, p_partitions integer, p_max bigint, p_groups text[]) RETURNS TABLE(n integer, partitions integer)
    LANGUAGE plpgsql
    AS $$
declare
  t "public".headrace_queue_topic;
  g text;
begin
  perform pg_advisory_xact_lock(hashtextextended('headrace_queue ' || p_name, 0));
  select * into t from "public".headrace_queue_topic q where q.name = p_name;
  if not found then
    insert into "public".headrace_queue_topic (name, partitions, messages_max) values (p_name, p_partitions, p_max) returning * into t;
    insert into "public".headrace_queue_part (topic, partition) select t.n, i from generate_series(0, p_partitions - 1) i;
    insert into "public".headrace_queue_trim (topic, partition) select t.n, i from generate_series(0, p_partitions - 1) i;
  elsif t.partitions = p_partitions then
    if t.messages_max <> p_max then update "public".headrace_queue_topic q set messages_max = p_max where q.n = t.n; end if;
    perform 1 from "public".headrace_queue_part q where q.topic = t.n order by q.partition for update;
  end if;
  if t.partitions = p_partitions then
    foreach g in array p_groups loop
      continue when exists (select from "public".headrace_queue_group q where q.topic = t.n and q.name = g);
      insert into "public".headrace_queue_place (topic, partition, name, acked)
        select q.topic, q.partition, g, case when exists (select from "public".headrace_queue_group h where h.topic = t.n) then q.next - 1 else f.floor end
        from "public".headrace_queue_part q join "public".headrace_queue_trim f using (topic, partition) where q.topic = t.n;
      insert into "public".headrace_queue_group (topic, name) values (t.n, g);
    end loop;
  end if;
  return query select t.n, t.partitions;
end $$;

CREATE FUNCTION public.headrace_queue1_lease(p_topic integer, p_partition integer, p_group text, p_ttl_ms integer, p_epoch bigint) RETURNS TABLE(state integer, epoch bigint, acked bigint, left_ms double precision)
    LANGUAGE plpgsql
    AS $$
declare
  l "public".headrace_queue_place;
  stamp timestamptz;
begin
  select * into l from "public".headrace_queue_place q where q.topic = p_topic and q.partition = p_partition and q.name = p_group for update;
  if not found then return; end if;
  stamp := clock_timestamp();
  if p_epoch < l.epoch then
    return query select 2, l.epoch, l.acked, 0::double precision;
  elsif p_epoch is null and l.held and l.ends > stamp then
    return query select 1, l.epoch, l.acked, extract(epoch from l.ends - stamp)::double precision * 1000;
  else
    return query update "public".headrace_queue_place q
      set epoch = coalesce(p_epoch, greatest(l.epoch + 1, (extract(epoch from stamp) * 1000000)::bigint)), held = true, ends = stamp + p_ttl_ms * interval '1 millisecond'
      where q.topic = p_topic and q.partition = p_partition and q.name = p_group
      returning 0, q.epoch, q.acked, p_ttl_ms::double precision;
  end if;
end $$;

CREATE FUNCTION public.headrace_queue1_lock(p_topic integer, p_partitions integer[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
  q "public".headrace_queue_part;
begin
  for q in select * from "public".headrace_queue_part where topic = p_topic and partition = any (p_partitions) order by partition for update loop
    if q.waiting then perform pg_notify('headrace_queue', p_topic || ' ' || q.partition); end if;
  end loop;
end $$;

CREATE FUNCTION public.headrace_queue1_promote(p_topic integer, p_partition integer) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
  perform "public".headrace_queue1_lock(p_topic, array[p_partition]);
  with due as (
    delete from "public".headrace_queue_delayed where n in (
      select n from "public".headrace_queue_delayed d where d.topic = p_topic and d.partition = p_partition and available_at <= (extract(epoch from clock_timestamp()) * 1000)::bigint
      order by available_at, n limit 1000)
    returning *
  ), placed as (
    select due.*, q.next - 1 + row_number() over (order by due.available_at, due.n) as at
    from due, "public".headrace_queue_part q where q.topic = p_topic and q.partition = p_partition
  ), put as (
    insert into "public".headrace_queue_message (topic, partition, position, id, key, headers, body, published_at, available_at, origin)
    select topic, partition, at, id, key, headers, body, published_at, available_at, at from placed
  )
  update "public".headrace_queue_part q set next = q.next + c.n, delayed = q.delayed - c.n, waiting = false
  from (select count(*) as n from due) c where q.topic = p_topic and q.partition = p_partition;
end $$;

CREATE FUNCTION public.headrace_queue1_purge(p_topic integer, p_group text) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
declare
  q record;
  purged bigint := 0;
  waits bigint;
begin
  for q in select * from "public".headrace_queue_part where topic = p_topic order by partition for update loop
    select count(*) into waits from "public".headrace_queue_message m join "public".headrace_queue_place l using (topic, partition)
      where m.topic = p_topic and m.partition = q.partition and l.name = p_group and (m.position > l.acked or m.position = any (l.open))
        and (m.only_for is null or m.only_for = p_group);
    purged := purged + waits;
    update "public".headrace_queue_place l set acked = q.next - 1, open = '{}' where l.topic = p_topic and l.partition = q.partition and l.name = p_group;
    perform 1 from "public".headrace_queue_trim f where f.topic = p_topic and f.partition = q.partition for update;
    delete from "public".headrace_queue_message m where m.topic = p_topic and m.partition = q.partition
      and m.position <= (select min(acked) from "public".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition)
      and m.position <> all (array(select o from "public".headrace_queue_place l, unnest(l.open) o where l.topic = p_topic and l.partition = q.partition));
    update "public".headrace_queue_trim f set floor = (select min(acked) from "public".headrace_queue_place l where l.topic = p_topic and l.partition = q.partition)
      where f.topic = p_topic and f.partition = q.partition;
  end loop;
  return purged;
end $$;

CREATE FUNCTION public.headrace_queue1_redrive(p_topic integer, p_group text, p_letters bigint[], p_limit integer) RETURNS bigint
    LANGUAGE plpgsql
    AS $$
declare
  chosen bigint[];
  moved bigint;
begin
  select array_agg(n) into chosen from (
    select n from "public".headrace_queue_dead d where d.topic = p_topic and d.name = p_group and (p_letters is null or d.n = any (p_letters))
    order by partition, origin limit p_limit) c;
  perform "public".headrace_queue1_lock(p_topic, (select array_agg(distinct partition) from "public".headrace_queue_dead where n = any (chosen)));
  with back as (
    delete from "public".headrace_queue_dead where n = any (chosen) returning *
  ), placed as (
    select back.*, q.next - 1 + row_number() over (partition by back.partition order by back.origin) as at
    from back join "public".headrace_queue_part q on q.topic = p_topic and q.partition = back.partition
  ), put as (
    insert into "public".headrace_queue_message (topic, partition, position, id, key, headers, body, published_at, available_at, redriven, origin, only_for)
    select topic, partition, at, id, key, headers, body, published_at, available_at, redriven + 1, origin, p_group from placed
  ), counted as (
    update "public".headrace_queue_part q set next = q.next + c.n, waiting = false
    from (select partition, count(*) as n from back group by partition) c where q.topic = p_topic and q.partition = c.partition
  )
  select count(*) into moved from back;
  return moved;
end $$;

CREATE FUNCTION public.headrace_queue1_wait(p_topic integer, p_partition integer, p_group text, p_after bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform 1 from "public".headrace_queue_part q where q.topic = p_topic and q.partition = p_partition for update;
  if exists (select from "public".headrace_queue_message m where m.topic = p_topic and m.partition = p_partition and m.position > p_after
      and (m.only_for is null or m.only_for = p_group))
    and not (select paused from "public".headrace_queue_group g where g.topic = p_topic and g.name = p_group) then
    return false;
  end if;
  update "public".headrace_queue_part q set waiting = true where q.topic = p_topic and q.partition = p_partition and not q.waiting;
  return true;
end $$;

SET default_tablespace = '';

SET default_table_access_method = heap;

CREATE TABLE public.billed (
    id character varying(40)
);

CREATE TABLE public.headrace_branch (
    gid text NOT NULL COLLATE pg_catalog."C",
    participant text NOT NULL COLLATE pg_catalog."C",
    committed boolean NOT NULL,
    at timestamp with time zone DEFAULT now() NOT NULL
);

CREATE TABLE public.headrace_decision (
    gid text NOT NULL COLLATE pg_catalog."C",
    verdict text NOT NULL,
    participants text NOT NULL,
    decided_at bigint NOT NULL,
    CONSTRAINT headrace_decision_verdict_check CHECK ((verdict = ANY (ARRAY['commit'::text, 'abort'::text])))
);

CREATE TABLE public.headrace_meta (
    name text NOT NULL COLLATE pg_catalog."C",
    value bigint NOT NULL
);

CREATE TABLE public.headrace_partition (
    deployment text NOT NULL COLLATE pg_catalog."C",
    partition integer NOT NULL,
    epoch bigint NOT NULL
)
WITH (fillfactor='50');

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
    malformed text,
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

CREATE TABLE public.headrace_queue_delayed (
    n bigint NOT NULL,
    topic integer NOT NULL,
    partition integer NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL,
    headers text NOT NULL,
    body text NOT NULL,
    published_at bigint NOT NULL,
    available_at bigint
);

ALTER TABLE public.headrace_queue_delayed ALTER COLUMN n ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.headrace_queue_delayed_n_seq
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

CREATE TABLE public.headrace_queue_message (
    topic integer NOT NULL,
    partition integer NOT NULL,
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL,
    headers text NOT NULL,
    body text NOT NULL,
    published_at bigint NOT NULL,
    available_at bigint,
    redriven integer DEFAULT 0 NOT NULL,
    origin bigint NOT NULL,
    only_for text COLLATE pg_catalog."C"
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

CREATE TABLE public.headrace_queue_meta (
    version integer NOT NULL
);

CREATE TABLE public.headrace_queue_part (
    topic integer NOT NULL,
    partition integer NOT NULL,
    next bigint DEFAULT 1 NOT NULL,
    delayed integer DEFAULT 0 NOT NULL,
    waiting boolean DEFAULT false NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.headrace_queue_place (
    topic integer NOT NULL,
    partition integer NOT NULL,
    name text NOT NULL COLLATE pg_catalog."C",
    acked bigint NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    held boolean DEFAULT false NOT NULL,
    ends timestamp with time zone DEFAULT now() NOT NULL,
    open bigint[] DEFAULT '{}'::bigint[] NOT NULL
)
WITH (fillfactor='50');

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

CREATE TABLE public.headrace_queue_trim (
    topic integer NOT NULL,
    partition integer NOT NULL,
    floor bigint DEFAULT 0 NOT NULL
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

INSERT INTO public.billed VALUES ('done-d');
INSERT INTO public.billed VALUES ('leased');
INSERT INTO public.billed VALUES ('done-e');
INSERT INTO public.billed VALUES ('done-a');
INSERT INTO public.billed VALUES ('done-c');
INSERT INTO public.billed VALUES ('done-b');
INSERT INTO public.billed VALUES ('done-f');

INSERT INTO public.headrace_branch VALUES ('shop_n_75sribkj_aq0b2i_b', 'shop', true, '2026-12-25 21:56:49.705914+00');

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.headrace_queue_dead OVERRIDING SYSTEM VALUE VALUES (2, 1, 'billing', 0, 1, 'dead', 'x', '{"type":"order"}', '{"id":"dead"}', 1798235807931, NULL, 0, 1, NULL, 'handler-failed', 'no money', 1, 1798235807999);

INSERT INTO public.headrace_queue_delayed OVERRIDING SYSTEM VALUE VALUES (1, 1, 2, 'far', 'z', '{}', '1', 1798235809199, 7258118400000);
INSERT INTO public.headrace_queue_delayed OVERRIDING SYSTEM VALUE VALUES (2, 1, 1, 'delayed', 'd', '{"type":"order"}', '{"id":"delayed"}', 1798235809707, 1798235814707);

INSERT INTO public.headrace_queue_group VALUES (1, 'mail', true);
INSERT INTO public.headrace_queue_group VALUES (2, 'default', false);
INSERT INTO public.headrace_queue_group VALUES (1, 'billing', false);

INSERT INTO public.headrace_queue_message VALUES (2, 0, 2, '2', '2', '{}', '"2"', 1798235807406, NULL, 0, 2, NULL);
INSERT INTO public.headrace_queue_message VALUES (2, 0, 4, '4', '4', '{}', '"4"', 1798235807413, NULL, 0, 4, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 1, 'dead', 'x', '{"type":"order"}', '{"id":"dead"}', 1798235807931, NULL, 0, 1, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 1, 'redriven', 'y', '{"type":"order"}', '{"id":"redriven"}', 1798235807937, NULL, 0, 1, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 2, 'retried', 'r', '{"type":"order"}', '{"id":"retried"}', 1798235808548, NULL, 0, 2, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 3, 'leased', 'l', '{"type":"order"}', '{"id":"leased"}', 1798235808556, NULL, 0, 3, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 4, 'done-a', 'a', '{"type":"order"}', '{"id":"done-a"}', 1798235808559, NULL, 0, 4, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 5, 'done-b', 'b', '{"type":"order"}', '{"id":"done-b"}', 1798235808561, NULL, 0, 5, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 6, 'done-c', 'c', '{"type":"order"}', '{"id":"done-c"}', 1798235808564, NULL, 0, 6, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 1, 'done-d', 'd', '{"type":"order"}', '{"id":"done-d"}', 1798235808568, NULL, 0, 1, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 2, 'done-e', 'e', '{"type":"order"}', '{"id":"done-e"}', 1798235808571, NULL, 0, 2, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 3, 'done-f', 'f', '{"type":"order"}', '{"id":"done-f"}', 1798235808573, NULL, 0, 3, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 4, 'redriven', 'y', '{"type":"order"}', '{"id":"redriven"}', 1798235807937, NULL, 1, 1, 'billing');
INSERT INTO public.headrace_queue_message VALUES (1, 0, 7, 'waiting-a', 'a', '{"type":"order"}', '{"id":"waiting-a"}', 1798235809185, NULL, 0, 7, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 8, 'waiting-b', 'b', '{"type":"order"}', '{"id":"waiting-b"}', 1798235809188, NULL, 0, 8, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 0, 9, 'waiting-c', 'c', '{"type":"order"}', '{"id":"waiting-c"}', 1798235809190, NULL, 0, 9, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 1, 2, 'waiting-d', 'd', '{"type":"order"}', '{"id":"waiting-d"}', 1798235809191, NULL, 0, 2, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 5, 'waiting-e', 'e', '{"type":"order"}', '{"id":"waiting-e"}', 1798235809192, NULL, 0, 5, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 6, 'waiting-f', 'f', '{"type":"order"}', '{"id":"waiting-f"}', 1798235809195, NULL, 0, 6, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 7, 'keyless-1', '', '{"type":"order"}', '{"id":"keyless-1"}', 1798235809197, NULL, 0, 7, NULL);
INSERT INTO public.headrace_queue_message VALUES (1, 2, 8, 'keyless-2', '', '{"type":"order"}', '{"id":"keyless-2"}', 1798235809198, NULL, 0, 8, NULL);

INSERT INTO public.headrace_queue_meta VALUES (2);

INSERT INTO public.headrace_queue_part VALUES (2, 0, 5, 0, false);
INSERT INTO public.headrace_queue_part VALUES (1, 0, 10, 0, true);
INSERT INTO public.headrace_queue_part VALUES (1, 2, 9, 1, true);
INSERT INTO public.headrace_queue_part VALUES (1, 1, 3, 1, false);

INSERT INTO public.headrace_queue_place VALUES (1, 0, 'mail', 0, 0, false, '2026-12-25 21:56:47.375747+00', '{}');
INSERT INTO public.headrace_queue_place VALUES (1, 1, 'mail', 0, 0, false, '2026-12-25 21:56:47.375747+00', '{}');
INSERT INTO public.headrace_queue_place VALUES (1, 2, 'mail', 0, 0, false, '2026-12-25 21:56:47.375747+00', '{}');
INSERT INTO public.headrace_queue_place VALUES (2, 0, 'default', 3, 1, false, '2026-12-25 21:56:57.417706+00', '{2}');
INSERT INTO public.headrace_queue_place VALUES (1, 0, 'billing', 1, 1798235808576301, true, '2026-12-25 21:56:58.576301+00', '{}');
INSERT INTO public.headrace_queue_place VALUES (1, 1, 'billing', 1, 1798235808576713, true, '2026-12-25 21:56:58.576713+00', '{}');
INSERT INTO public.headrace_queue_place VALUES (1, 2, 'billing', 3, 1798235808579030, true, '2026-12-25 21:56:58.57903+00', '{}');

INSERT INTO public.headrace_queue_topic OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 3, 1000000);
INSERT INTO public.headrace_queue_topic OVERRIDING SYSTEM VALUE VALUES (2, 'open', 1, 1000000);

INSERT INTO public.headrace_queue_trim VALUES (1, 0, 0);
INSERT INTO public.headrace_queue_trim VALUES (1, 1, 0);
INSERT INTO public.headrace_queue_trim VALUES (1, 2, 0);
INSERT INTO public.headrace_queue_trim VALUES (2, 0, 3);

INSERT INTO public.message_inbox VALUES ('orders/billing/1/done-d', 1798235808639);
INSERT INTO public.message_inbox VALUES ('orders/billing/0/leased', 1798235808640);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-e', 1798235808648);
INSERT INTO public.message_inbox VALUES ('orders/billing/0/done-a', 1798235808659);
INSERT INTO public.message_inbox VALUES ('orders/billing/0/done-c', 1798235808659);
INSERT INTO public.message_inbox VALUES ('orders/billing/0/done-b', 1798235808661);
INSERT INTO public.message_inbox VALUES ('orders/billing/2/done-f', 1798235808664);

INSERT INTO public.message_inbox_owner VALUES ('orders/billing/0', 1798235808576301);
INSERT INTO public.message_inbox_owner VALUES ('orders/billing/1', 1798235808576713);
INSERT INTO public.message_inbox_owner VALUES ('orders/billing/2', 1798235808579030);

INSERT INTO public.message_outbox OVERRIDING SYSTEM VALUE VALUES (1, 'orders', 'outbox', 'a', '{}', '{"id":"outbox"}', 1798235809702, NULL, NULL);

SELECT pg_catalog.setval('public.headrace_queue_dead_n_seq', 2, true);

SELECT pg_catalog.setval('public.headrace_queue_delayed_n_seq', 2, true);

SELECT pg_catalog.setval('public.headrace_queue_topic_n_seq', 2, true);

SELECT pg_catalog.setval('public.message_outbox_n_seq', 1, true);

ALTER TABLE ONLY public.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY public.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY public.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_partition
    ADD CONSTRAINT headrace_partition_key PRIMARY KEY (deployment, partition);

ALTER TABLE ONLY public.headrace_queue_dead
    ADD CONSTRAINT headrace_queue_dead_pkey PRIMARY KEY (n);

ALTER TABLE ONLY public.headrace_queue_dead
    ADD CONSTRAINT headrace_queue_dead_topic_name_partition_position_key UNIQUE (topic, name, partition, "position");

ALTER TABLE ONLY public.headrace_queue_delayed
    ADD CONSTRAINT headrace_queue_delayed_pkey PRIMARY KEY (n);

ALTER TABLE ONLY public.headrace_queue_delayed
    ADD CONSTRAINT headrace_queue_delayed_topic_partition_id_key UNIQUE (topic, partition, id);

ALTER TABLE ONLY public.headrace_queue_group
    ADD CONSTRAINT headrace_queue_group_pkey PRIMARY KEY (topic, name);

ALTER TABLE ONLY public.headrace_queue_message
    ADD CONSTRAINT headrace_queue_message_pkey PRIMARY KEY (topic, partition, "position");

ALTER TABLE ONLY public.headrace_queue_part
    ADD CONSTRAINT headrace_queue_part_pkey PRIMARY KEY (topic, partition);

ALTER TABLE ONLY public.headrace_queue_place
    ADD CONSTRAINT headrace_queue_place_pkey PRIMARY KEY (topic, partition, name);

ALTER TABLE ONLY public.headrace_queue_topic
    ADD CONSTRAINT headrace_queue_topic_name_key UNIQUE (name);

ALTER TABLE ONLY public.headrace_queue_topic
    ADD CONSTRAINT headrace_queue_topic_pkey PRIMARY KEY (n);

ALTER TABLE ONLY public.headrace_queue_trim
    ADD CONSTRAINT headrace_queue_trim_pkey PRIMARY KEY (topic, partition);

ALTER TABLE ONLY public.message_inbox_owner
    ADD CONSTRAINT message_inbox_owner_pkey PRIMARY KEY (scope);

ALTER TABLE ONLY public.message_inbox
    ADD CONSTRAINT message_inbox_pkey PRIMARY KEY (mark);

ALTER TABLE ONLY public.message_outbox_owner
    ADD CONSTRAINT message_outbox_owner_pkey PRIMARY KEY (scope);

ALTER TABLE ONLY public.message_outbox
    ADD CONSTRAINT message_outbox_pkey PRIMARY KEY (n);

CREATE INDEX headrace_queue_delayed_due ON public.headrace_queue_delayed USING btree (topic, partition, available_at, n);

CREATE UNIQUE INDEX headrace_queue_message_id ON public.headrace_queue_message USING btree (topic, partition, id) WHERE (only_for IS NULL);

CREATE INDEX headrace_queue_message_only ON public.headrace_queue_message USING btree (topic, partition, "position") WHERE (only_for IS NOT NULL);

CREATE INDEX message_inbox_at ON public.message_inbox USING btree (at);

