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

CREATE FUNCTION public.headrace_lock1_acquire(p_key text, p_id text, p_client bigint, p_permits integer, p_capacity integer, p_ttl_ms integer, p_wait_ms integer, p_floor bigint, p_waiters_max integer, p_durable boolean, OUT state integer, OUT value bigint, OUT ms integer, OUT token_before bigint) RETURNS record
    LANGUAGE plpgsql
    AS $$
declare
  l "public".headrace_lock;
  mine "public".headrace_lock_holder;
  stamp timestamptz;
  taken bigint;
  waiting bigint;
  first_end timestamptz;
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  loop
    select * into l from "public".headrace_lock where key = p_key for update;
    exit when found;
    insert into "public".headrace_lock (key, capacity) values (p_key, p_capacity) on conflict do nothing;
  end loop;
  token_before := l.token;
  if p_floor > l.token then
    update "public".headrace_lock set token = p_floor where key = p_key;
  end if;
  -- A waiter that asks again from a new session is found there from now on. (0: the call has no session.)
  update "public".headrace_lock_waiter set client = p_client where key = p_key and id = p_id and client <> p_client and p_client <> 0;
  perform "public".headrace_lock1_serve(p_key, p_durable);
  stamp := clock_timestamp();
  select token into l.token from "public".headrace_lock where key = p_key;
  select coalesce(sum(permits), 0), min(ends) into taken, first_end from "public".headrace_lock_holder where key = p_key;
  select count(*) into waiting from "public".headrace_lock_waiter where key = p_key;
  ms := greatest(0, ceil(extract(epoch from coalesce(first_end, stamp) - stamp) * 1000))::integer;
  value := 0;
  select * into mine from "public".headrace_lock_holder where key = p_key and id = p_id;
  if found then
    state := 1;
    value := mine.token;
    ms := floor(extract(epoch from mine.ends - stamp) * 1000)::integer;
    return;
  end if;
  if exists (select from "public".headrace_lock_waiter where key = p_key and id = p_id) then
    state := 0;
    return;
  end if;
  if taken = 0 and waiting = 0 and l.capacity <> p_capacity then
    update "public".headrace_lock set capacity = p_capacity where key = p_key;
    l.capacity := p_capacity;
  end if;
  if l.capacity <> p_capacity then
    state := -2;
    value := l.capacity;
  elsif waiting = 0 and taken + p_permits <= l.capacity then
    state := 1;
    value := greatest(l.token + 1, (extract(epoch from stamp) * 1000000)::bigint);
    ms := p_ttl_ms;
    insert into "public".headrace_lock_holder values (p_key, p_id, p_client, value, p_permits, stamp + p_ttl_ms * interval '1 millisecond');
    update "public".headrace_lock set token = value where key = p_key;
  elsif p_wait_ms = 0 then
    state := -1;
  elsif waiting >= p_waiters_max then
    state := -3;
  else
    state := 0;
    insert into "public".headrace_lock_waiter (key, id, client, permits, ttl_ms, deadline) values (p_key, p_id, p_client, p_permits, p_ttl_ms, stamp + p_wait_ms * interval '1 millisecond');
  end if;
end $$;

CREATE FUNCTION public.headrace_lock1_break(p_key text, p_id text) RETURNS integer
    LANGUAGE plpgsql
    AS $$
declare
  gone record;
  broken integer := 0;
begin
  perform from "public".headrace_lock where key = p_key for update;
  for gone in delete from "public".headrace_lock_holder where key = p_key and (p_id = '' or id = p_id) returning id, client loop
    perform pg_notify('headrace_lock_' || gone.client, 'b 0 ' || gone.id);
    broken := broken + 1;
  end loop;
  perform "public".headrace_lock1_serve(p_key, true);
  return broken;
end $$;

CREATE FUNCTION public.headrace_lock1_extend(p_key text, p_id text, p_token bigint, p_ttl_ms integer, p_durable boolean, OUT held boolean, OUT token_before bigint) RETURNS record
    LANGUAGE plpgsql
    AS $$
declare
  stamp timestamptz := clock_timestamp();
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  select coalesce((select token from "public".headrace_lock where key = p_key), 0) into token_before;
  update "public".headrace_lock_holder set ends = stamp + p_ttl_ms * interval '1 millisecond' where key = p_key and id = p_id and token = p_token and ends > clock_timestamp();
  held := found;
end $$;

CREATE FUNCTION public.headrace_lock1_release(p_key text, p_id text, p_durable boolean, OUT held boolean, OUT token_before bigint) RETURNS record
    LANGUAGE plpgsql
    AS $$
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  select token into token_before from "public".headrace_lock where key = p_key for update;
  token_before := coalesce(token_before, 0);
  delete from "public".headrace_lock_holder where key = p_key and id = p_id;
  held := found;
  delete from "public".headrace_lock_waiter where key = p_key and id = p_id;
  held := held or found;
  perform "public".headrace_lock1_serve(p_key, p_durable);
end $$;

CREATE FUNCTION public.headrace_lock1_serve(p_key text, p_durable boolean) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
  l "public".headrace_lock;
  w "public".headrace_lock_waiter;
  stamp timestamptz := clock_timestamp();
  us bigint := (extract(epoch from stamp) * 1000000)::bigint;
  taken bigint;
begin
  if not p_durable then perform set_config('synchronous_commit', 'off', true); end if;
  select * into l from "public".headrace_lock where key = p_key;
  delete from "public".headrace_lock_holder where key = p_key and ends <= stamp;
  select coalesce(sum(permits), 0) into taken from "public".headrace_lock_holder where key = p_key;
  loop
    select * into w from "public".headrace_lock_waiter where key = p_key order by seq limit 1;
    exit when not found;
    if w.deadline > stamp and (w.client = 0 or not pg_try_advisory_xact_lock_shared(w.client)) then
      exit when taken + w.permits > l.capacity;
      l.token := greatest(l.token + 1, us);
      taken := taken + w.permits;
      insert into "public".headrace_lock_holder values (p_key, w.id, w.client, l.token, w.permits, stamp + w.ttl_ms * interval '1 millisecond');
      perform pg_notify('headrace_lock_' || w.client, 'g ' || l.token || ' ' || w.id);
    end if;
    delete from "public".headrace_lock_waiter where key = p_key and seq = w.seq;
  end loop;
  update "public".headrace_lock set token = l.token, touched = stamp where key = p_key;
end $$;

SET default_tablespace = '';

SET default_table_access_method = heap;

CREATE TABLE public.headrace_fence (
    resource text NOT NULL COLLATE pg_catalog."C",
    token bigint NOT NULL
);

CREATE TABLE public.headrace_lock (
    key text NOT NULL COLLATE pg_catalog."C",
    token bigint DEFAULT 0 NOT NULL,
    capacity integer NOT NULL,
    touched timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);

CREATE TABLE public.headrace_lock_holder (
    key text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    client bigint NOT NULL,
    token bigint NOT NULL,
    permits integer NOT NULL,
    ends timestamp with time zone NOT NULL
);

CREATE TABLE public.headrace_lock_waiter (
    key text NOT NULL COLLATE pg_catalog."C",
    seq bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    client bigint NOT NULL,
    permits integer NOT NULL,
    ttl_ms integer NOT NULL,
    deadline timestamp with time zone NOT NULL
);

COMMENT ON TABLE public.headrace_lock_waiter IS 'headrace version 2';

ALTER TABLE public.headrace_lock_waiter ALTER COLUMN seq ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.headrace_lock_waiter_seq_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);

INSERT INTO public.headrace_fence VALUES ('sku', 4000000000000000);

INSERT INTO public.headrace_lock VALUES ('sku', 4000000000000001, 1048576, '2027-01-10 01:24:18.887039+00');

SELECT pg_catalog.setval('public.headrace_lock_waiter_seq_seq', 1, false);

ALTER TABLE ONLY public.headrace_fence
    ADD CONSTRAINT headrace_fence_pkey PRIMARY KEY (resource);

ALTER TABLE ONLY public.headrace_lock_holder
    ADD CONSTRAINT headrace_lock_holder_pkey PRIMARY KEY (key, id);

ALTER TABLE ONLY public.headrace_lock
    ADD CONSTRAINT headrace_lock_pkey PRIMARY KEY (key);

ALTER TABLE ONLY public.headrace_lock_waiter
    ADD CONSTRAINT headrace_lock_waiter_key_id_key UNIQUE (key, id);

ALTER TABLE ONLY public.headrace_lock_waiter
    ADD CONSTRAINT headrace_lock_waiter_pkey PRIMARY KEY (key, seq);

