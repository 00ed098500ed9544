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

CREATE TABLE public.saga_barrier (
    gid character varying(60) NOT NULL COLLATE pg_catalog."C",
    branch character varying(40) NOT NULL COLLATE pg_catalog."C",
    operation character varying(16) NOT NULL COLLATE pg_catalog."C",
    by_operation character varying(16) NOT NULL COLLATE pg_catalog."C",
    answer text,
    at bigint NOT NULL
);

CREATE TABLE public.saga_owner (
    owner character varying(100) NOT NULL COLLATE pg_catalog."C",
    beats bigint NOT NULL
);

CREATE TABLE public.saga_record (
    id character varying(128) NOT NULL COLLATE pg_catalog."C",
    seq bigint NOT NULL,
    body text NOT NULL
);

CREATE TABLE public.saga_run (
    id character varying(128) NOT NULL COLLATE pg_catalog."C",
    name character varying(81) NOT NULL COLLATE pg_catalog."C",
    gid character varying(60) NOT NULL COLLATE pg_catalog."C",
    input text NOT NULL,
    status character varying(9) NOT NULL COLLATE pg_catalog."C",
    owner character varying(100) NOT NULL COLLATE pg_catalog."C",
    epoch bigint NOT NULL,
    records bigint NOT NULL,
    error text,
    started_at bigint NOT NULL,
    changed_at bigint NOT NULL
)
WITH (fillfactor='50');

INSERT INTO public.headrace_branch VALUES ('barrier', 'runs', true, '2026-12-25 21:54:48.871733+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_1', 'runs', true, '2026-12-25 21:54:48.886234+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_2', 'runs', true, '2026-12-25 21:54:48.906046+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_3', 'runs', true, '2026-12-25 21:54:48.912986+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_4', 'runs', true, '2026-12-25 21:54:48.918925+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_5', 'runs', true, '2026-12-25 21:54:48.922858+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_6', 'runs', true, '2026-12-25 21:54:48.931556+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_7', 'runs', true, '2026-12-25 21:54:48.93425+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_8', 'runs', true, '2026-12-25 21:54:48.939104+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_9', 'runs', true, '2026-12-25 21:54:48.944278+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_a', 'runs', true, '2026-12-25 21:54:48.947985+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_b', 'runs', true, '2026-12-25 21:54:48.953759+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_c', 'runs', true, '2026-12-25 21:54:48.956252+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_d', 'runs', true, '2026-12-25 21:54:48.95988+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_e', 'runs', true, '2026-12-25 21:54:49.25714+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_f', 'runs', true, '2026-12-25 21:54:49.260774+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_g', 'runs', true, '2026-12-25 21:54:49.265108+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_h', 'runs', true, '2026-12-25 21:54:49.268896+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_i', 'runs', true, '2026-12-25 21:54:49.274852+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_j', 'runs', true, '2026-12-25 21:54:49.278532+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_k', 'runs', true, '2026-12-25 21:54:49.288126+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_l', 'runs', true, '2026-12-25 21:54:49.293334+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_m', 'runs', true, '2026-12-25 21:54:49.298286+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_n', 'runs', true, '2026-12-25 21:54:49.30187+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_o', 'runs', true, '2026-12-25 21:54:49.316508+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_p', 'runs', true, '2026-12-25 21:54:49.340052+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_q', 'runs', true, '2026-12-25 21:54:49.616692+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_r', 'runs', true, '2026-12-25 21:54:49.62805+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_s', 'runs', true, '2026-12-25 21:54:49.636606+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_t', 'runs', true, '2026-12-25 21:54:49.642214+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_u', 'runs', true, '2026-12-25 21:54:49.654957+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_v', 'runs', true, '2026-12-25 21:54:49.662649+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_w', 'runs', true, '2026-12-25 21:54:49.669359+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_x', 'runs', true, '2026-12-25 21:54:49.674243+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_y', 'runs', true, '2026-12-25 21:54:49.680788+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_z', 'runs', true, '2026-12-25 21:54:49.685352+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_10', 'runs', true, '2026-12-25 21:54:49.690212+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_11', 'runs', true, '2026-12-25 21:54:49.694187+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_12', 'runs', true, '2026-12-25 21:54:49.69819+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_13', 'runs', true, '2026-12-25 21:54:49.708844+00');
INSERT INTO public.headrace_branch VALUES ('sagalog_f574547030cf1745_14', 'runs', true, '2026-12-25 21:54:49.71163+00');

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.saga_barrier VALUES ('tried', 'book', 'try', 'try', '"seat 7"', 1798235688867);
INSERT INTO public.saga_barrier VALUES ('cancelled', 'book', 'try', 'cancel', NULL, 1798235688874);
INSERT INTO public.saga_barrier VALUES ('cancelled', 'book', 'cancel', 'cancel', NULL, 1798235688875);

INSERT INTO public.saga_owner VALUES ('vm:23058:2028cb442830', 1);

INSERT INTO public.saga_record VALUES ('saga-done', 1, '{"kind":"call","branch":"book","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-done', 2, '{"kind":"done","branch":"book","operation":"do","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('saga-done', 3, '{"kind":"call","branch":"send","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-done', 4, '{"kind":"done","branch":"send","operation":"do","result":"sent"}');
INSERT INTO public.saga_record VALUES ('saga-parked', 1, '{"kind":"call","branch":"book","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-parked', 2, '{"kind":"done","branch":"book","operation":"do","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('saga-parked', 3, '{"kind":"call","branch":"send","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-parked', 4, '{"kind":"call","branch":"send","operation":"do","attempt":2}');
INSERT INTO public.saga_record VALUES ('saga-parked', 5, '{"kind":"parked","error":{"branch":"send","operation":"do","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('saga-middle', 1, '{"kind":"call","branch":"book","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-middle', 2, '{"kind":"done","branch":"book","operation":"do","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('saga-middle', 3, '{"kind":"call","branch":"send","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-done', 1, '{"kind":"call","branch":"book","operation":"try","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-done', 2, '{"kind":"done","branch":"book","operation":"try","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('tcc-done', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('tcc-done', 4, '{"kind":"call","branch":"book","operation":"confirm","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-done', 5, '{"kind":"done","branch":"book","operation":"confirm","result":"sent"}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 1, '{"kind":"call","branch":"book","operation":"try","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 2, '{"kind":"done","branch":"book","operation":"try","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 4, '{"kind":"call","branch":"book","operation":"confirm","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 5, '{"kind":"call","branch":"book","operation":"confirm","attempt":2}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 6, '{"kind":"parked","error":{"branch":"book","operation":"confirm","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('tcc-middle', 1, '{"kind":"call","branch":"book","operation":"try","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-middle', 2, '{"kind":"done","branch":"book","operation":"try","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('tcc-middle', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('tcc-middle', 4, '{"kind":"call","branch":"book","operation":"confirm","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-done', 1, '{"kind":"call","branch":"book","operation":"can-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-done', 2, '{"kind":"done","branch":"book","operation":"can-commit"}');
INSERT INTO public.saga_record VALUES ('three-done', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('three-done', 4, '{"kind":"call","branch":"book","operation":"pre-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-done', 5, '{"kind":"done","branch":"book","operation":"pre-commit"}');
INSERT INTO public.saga_record VALUES ('three-done', 6, '{"kind":"call","branch":"book","operation":"do-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-done', 7, '{"kind":"done","branch":"book","operation":"do-commit"}');
INSERT INTO public.saga_record VALUES ('three-parked', 1, '{"kind":"call","branch":"book","operation":"can-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-parked', 2, '{"kind":"done","branch":"book","operation":"can-commit"}');
INSERT INTO public.saga_record VALUES ('three-parked', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('three-parked', 4, '{"kind":"call","branch":"book","operation":"pre-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-parked', 5, '{"kind":"done","branch":"book","operation":"pre-commit"}');
INSERT INTO public.saga_record VALUES ('three-parked', 6, '{"kind":"call","branch":"book","operation":"do-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-parked', 7, '{"kind":"call","branch":"book","operation":"do-commit","attempt":2}');
INSERT INTO public.saga_record VALUES ('three-parked', 8, '{"kind":"parked","error":{"branch":"book","operation":"do-commit","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('three-middle', 1, '{"kind":"call","branch":"book","operation":"can-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-middle', 2, '{"kind":"done","branch":"book","operation":"can-commit"}');
INSERT INTO public.saga_record VALUES ('three-middle', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('three-middle', 4, '{"kind":"call","branch":"book","operation":"pre-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-middle', 5, '{"kind":"done","branch":"book","operation":"pre-commit"}');
INSERT INTO public.saga_record VALUES ('three-middle', 6, '{"kind":"call","branch":"book","operation":"do-commit","attempt":1}');

INSERT INTO public.saga_run VALUES ('saga-done', 'saga/saga', 'shop_f6b1f542ce27b65a34734097d678d36e', '{"state":"done"}', 'completed', '', 1, 4, NULL, 1798235688899, 1798235688922);
INSERT INTO public.saga_run VALUES ('saga-parked', 'saga/saga', 'shop_4be001b6a186b47fed31bd0f9d4a8d0c', '{"state":"parked"}', 'parked', '', 1, 5, '{"branch":"send","operation":"do","code":"saga-failed","message":"out of paper"}', 1798235688931, 1798235688947);
INSERT INTO public.saga_run VALUES ('saga-middle', 'saga/saga', 'shop_8d1d0896d357295e844ae9bb5568b0a2', '{"state":"middle"}', 'running', 'vm:23058:2028cb442830', 1, 3, NULL, 1798235688953, 1798235688959);
INSERT INTO public.saga_run VALUES ('tcc-done', 'tcc/tcc', 'shop_be9d014744788d5cc10e4c29c71a441b', '{"state":"done"}', 'completed', '', 1, 5, NULL, 1798235689256, 1798235689268);
INSERT INTO public.saga_run VALUES ('tcc-parked', 'tcc/tcc', 'shop_90794d4d3c3b564c01b29eb46bfa3151', '{"state":"parked"}', 'parked', '', 1, 6, '{"branch":"book","operation":"confirm","code":"saga-failed","message":"out of paper"}', 1798235689273, 1798235689298);
INSERT INTO public.saga_run VALUES ('tcc-middle', 'tcc/tcc', 'shop_77ec268e205abcd2343e76c96d4e4983', '{"state":"middle"}', 'running', 'vm:23058:2028cb442830', 1, 4, NULL, 1798235689301, 1798235689339);
INSERT INTO public.saga_run VALUES ('three-done', 'three-phase/three', 'shop_02bbc6c0e0be37e29608f9b839c9b48b', '{"state":"done"}', 'completed', '', 1, 7, NULL, 1798235689616, 1798235689654);
INSERT INTO public.saga_run VALUES ('three-parked', 'three-phase/three', 'shop_6e328a9838f0dfe0b8c50d85eb5357fc', '{"state":"parked"}', 'parked', '', 1, 8, '{"branch":"book","operation":"do-commit","code":"saga-failed","message":"out of paper"}', 1798235689662, 1798235689690);
INSERT INTO public.saga_run VALUES ('three-middle', 'three-phase/three', 'shop_59454d84779c82eec341c0e7bfde7223', '{"state":"middle"}', 'running', 'vm:23058:2028cb442830', 1, 6, NULL, 1798235689694, 1798235689711);

ALTER TABLE ONLY public.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY public.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY public.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY public.headrace_partition
    ADD CONSTRAINT headrace_partition_key PRIMARY KEY (deployment, partition);

ALTER TABLE ONLY public.saga_barrier
    ADD CONSTRAINT saga_barrier_pkey PRIMARY KEY (gid, branch, operation);

ALTER TABLE ONLY public.saga_owner
    ADD CONSTRAINT saga_owner_pkey PRIMARY KEY (owner);

ALTER TABLE ONLY public.saga_record
    ADD CONSTRAINT saga_record_pkey PRIMARY KEY (id, seq);

ALTER TABLE ONLY public.saga_run
    ADD CONSTRAINT saga_run_pkey PRIMARY KEY (id);

CREATE INDEX saga_barrier_at ON public.saga_barrier USING btree (at);

CREATE INDEX saga_run_open ON public.saga_run USING btree (status, owner, changed_at);

