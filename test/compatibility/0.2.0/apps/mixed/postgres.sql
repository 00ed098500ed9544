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

SET default_tablespace = '';

SET default_table_access_method = heap;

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

CREATE TABLE public.headrace_stale (
    place integer NOT NULL,
    batch bigint NOT NULL,
    keys text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE public.moves (
    "position" bigint NOT NULL,
    sku character varying(64) NOT NULL,
    units bigint NOT NULL
);

CREATE TABLE public.orders (
    "position" bigint NOT NULL,
    id character varying(128) NOT NULL,
    tenant character varying(64) NOT NULL
);

INSERT INTO public.headrace_decision VALUES ('claim_aq0b2i', 'abort', '["jfj4lfotes1y"]', 1577836800163);

INSERT INTO public.headrace_epoch VALUES ('jfj4lfotes1y', 0, 2);

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.orders VALUES (1, 'sold', 'default');
INSERT INTO public.orders VALUES (3, 'acme', 'acme');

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

ALTER TABLE ONLY public.headrace_stale
    ADD CONSTRAINT headrace_stale_pkey PRIMARY KEY (place);

ALTER TABLE ONLY public.moves
    ADD CONSTRAINT moves_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY public.orders
    ADD CONSTRAINT orders_pkey PRIMARY KEY ("position");

CREATE INDEX headrace_command_parked ON public.headrace_command USING btree (key, "position") WHERE parked;

