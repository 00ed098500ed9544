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

INSERT INTO public.headrace_decision VALUES ('claim_aq0b2i', 'abort', 'jih9spz2znoz', 1577836800786);

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.headrace_partition VALUES ('jih9spz2znoz', 0, 2);

INSERT INTO public.moves VALUES (1, 'a', -2);
INSERT INTO public.moves VALUES (3, 'a', -1);

ALTER TABLE ONLY public.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY public.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY public.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_partition
    ADD CONSTRAINT headrace_partition_key PRIMARY KEY (deployment, partition);

ALTER TABLE ONLY public.moves
    ADD CONSTRAINT moves_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY public.orders
    ADD CONSTRAINT orders_pkey PRIMARY KEY ("position");

