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

CREATE TABLE public.sale (
    gid character varying(60) NOT NULL
);

INSERT INTO public.headrace_branch VALUES ('r81a1c7f_n_7jgxafbna_4vs4kl_1', 'stock', true, '2026-12-25 21:44:29.15168+00');
INSERT INTO public.headrace_branch VALUES ('refused', 'stock', false, '2026-12-25 21:44:29.167188+00');

INSERT INTO public.headrace_decision VALUES ('r81a1c7f_n_7jgxafbna_4vs4kl_1', 'commit', 'stock,wallet', 1798235069152);

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.headrace_partition VALUES ('r81a1c7f', 0, 7);

INSERT INTO public.sale VALUES ('r81a1c7f_n_7jgxafbna_4vs4kl_1');

ALTER TABLE ONLY public.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY public.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY public.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_partition
    ADD CONSTRAINT headrace_partition_key PRIMARY KEY (deployment, partition);

ALTER TABLE ONLY public.sale
    ADD CONSTRAINT sale_pkey PRIMARY KEY (gid);

