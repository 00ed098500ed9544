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

CREATE TABLE headrace.headrace_stale (
    place integer NOT NULL,
    batch bigint NOT NULL,
    keys text NOT NULL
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

INSERT INTO headrace.headrace_branch VALUES ('barrier', 'runs', true, '2027-01-10 01:24:44.82566+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_1', 'runs', true, '2027-01-10 01:24:44.864356+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_2', 'runs', true, '2027-01-10 01:24:44.881712+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_3', 'runs', true, '2027-01-10 01:24:44.887613+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_4', 'runs', true, '2027-01-10 01:24:44.899392+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_5', 'runs', true, '2027-01-10 01:24:44.903537+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_6', 'runs', true, '2027-01-10 01:24:44.907253+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_7', 'runs', true, '2027-01-10 01:24:44.909619+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_8', 'runs', true, '2027-01-10 01:24:44.912115+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_9', 'runs', true, '2027-01-10 01:24:44.919117+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_a', 'runs', true, '2027-01-10 01:24:44.922412+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_b', 'runs', true, '2027-01-10 01:24:44.925038+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_c', 'runs', true, '2027-01-10 01:24:44.926368+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_d', 'runs', true, '2027-01-10 01:24:44.928884+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_e', 'runs', true, '2027-01-10 01:24:44.931002+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_f', 'runs', true, '2027-01-10 01:24:44.934157+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_g', 'runs', true, '2027-01-10 01:24:44.93623+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_h', 'runs', true, '2027-01-10 01:24:44.937927+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_i', 'runs', true, '2027-01-10 01:24:44.940821+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_j', 'runs', true, '2027-01-10 01:24:44.942679+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_k', 'runs', true, '2027-01-10 01:24:44.944877+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_l', 'runs', true, '2027-01-10 01:24:44.951132+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_m', 'runs', true, '2027-01-10 01:24:44.95545+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_n', 'runs', true, '2027-01-10 01:24:44.959491+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_o', 'runs', true, '2027-01-10 01:24:44.963334+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_p', 'runs', true, '2027-01-10 01:24:44.967521+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_q', 'runs', true, '2027-01-10 01:24:44.975358+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_r', 'runs', true, '2027-01-10 01:24:44.97695+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_s', 'runs', true, '2027-01-10 01:24:44.979472+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_t', 'runs', true, '2027-01-10 01:24:44.980946+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_u', 'runs', true, '2027-01-10 01:24:44.984517+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_v', 'runs', true, '2027-01-10 01:24:44.988841+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_w', 'runs', true, '2027-01-10 01:24:44.991269+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_x', 'runs', true, '2027-01-10 01:24:44.993087+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_y', 'runs', true, '2027-01-10 01:24:44.994694+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_z', 'runs', true, '2027-01-10 01:24:44.997539+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_10', 'runs', true, '2027-01-10 01:24:45.001024+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_11', 'runs', true, '2027-01-10 01:24:45.002768+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_12', 'runs', true, '2027-01-10 01:24:45.005553+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_13', 'runs', true, '2027-01-10 01:24:45.007942+00');
INSERT INTO headrace.headrace_branch VALUES ('sagalog_0b457b367e494d4c_14', 'runs', true, '2027-01-10 01:24:45.009913+00');

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO public.saga_barrier VALUES ('tried', 'book', 'try', 'try', '"seat 7"', 1799544284815);
INSERT INTO public.saga_barrier VALUES ('cancelled', 'book', 'try', 'cancel', NULL, 1799544284835);
INSERT INTO public.saga_barrier VALUES ('cancelled', 'book', 'cancel', 'cancel', NULL, 1799544284835);

INSERT INTO public.saga_owner VALUES ('vm:14071:9106d760bf85', 1);

INSERT INTO public.saga_record VALUES ('saga-done', 1, '{"kind":"call","branch":"book","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-done', 2, '{"kind":"done","branch":"book","operation":"do","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('saga-done', 3, '{"kind":"call","branch":"send","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-done', 4, '{"kind":"done","branch":"send","operation":"do","result":"sent"}');
INSERT INTO public.saga_record VALUES ('saga-parked', 1, '{"kind":"call","branch":"book","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-parked', 2, '{"kind":"done","branch":"book","operation":"do","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('saga-parked', 3, '{"kind":"call","branch":"send","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-parked', 4, '{"kind":"call","branch":"send","operation":"do","attempt":2,"previousError":{"branch":"send","operation":"do","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('saga-parked', 5, '{"kind":"parked","error":{"branch":"send","operation":"do","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('saga-middle', 1, '{"kind":"call","branch":"book","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('saga-middle', 2, '{"kind":"done","branch":"book","operation":"do","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('saga-middle', 3, '{"kind":"call","branch":"send","operation":"do","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-done', 1, '{"kind":"call","branch":"book","operation":"try","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-done', 2, '{"kind":"done","branch":"book","operation":"try","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('tcc-done', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('tcc-done', 4, '{"kind":"call","branch":"book","operation":"confirm","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-done', 5, '{"kind":"done","branch":"book","operation":"confirm"}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 1, '{"kind":"call","branch":"book","operation":"try","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 2, '{"kind":"done","branch":"book","operation":"try","result":"seat 7"}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 4, '{"kind":"call","branch":"book","operation":"confirm","attempt":1}');
INSERT INTO public.saga_record VALUES ('tcc-parked', 5, '{"kind":"call","branch":"book","operation":"confirm","attempt":2,"previousError":{"branch":"book","operation":"confirm","code":"saga-failed","message":"out of paper"}}');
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
INSERT INTO public.saga_record VALUES ('three-parked', 7, '{"kind":"call","branch":"book","operation":"do-commit","attempt":2,"previousError":{"branch":"book","operation":"do-commit","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('three-parked', 8, '{"kind":"parked","error":{"branch":"book","operation":"do-commit","code":"saga-failed","message":"out of paper"}}');
INSERT INTO public.saga_record VALUES ('three-middle', 1, '{"kind":"call","branch":"book","operation":"can-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-middle', 2, '{"kind":"done","branch":"book","operation":"can-commit"}');
INSERT INTO public.saga_record VALUES ('three-middle', 3, '{"kind":"decided","decision":"forward"}');
INSERT INTO public.saga_record VALUES ('three-middle', 4, '{"kind":"call","branch":"book","operation":"pre-commit","attempt":1}');
INSERT INTO public.saga_record VALUES ('three-middle', 5, '{"kind":"done","branch":"book","operation":"pre-commit"}');
INSERT INTO public.saga_record VALUES ('three-middle', 6, '{"kind":"call","branch":"book","operation":"do-commit","attempt":1}');

INSERT INTO public.saga_run VALUES ('saga-done', 'saga/saga', 'shop_f6b1f542ce27b65a34734097d678d36e', '{"state":"done"}', 'completed', '', 1, 4, NULL, 1799544284869, 1799544284903);
INSERT INTO public.saga_run VALUES ('saga-parked', 'saga/saga', 'shop_4be001b6a186b47fed31bd0f9d4a8d0c', '{"state":"parked"}', 'parked', '', 1, 5, '{"branch":"send","operation":"do","code":"saga-failed","message":"out of paper"}', 1799544284907, 1799544284922);
INSERT INTO public.saga_run VALUES ('saga-middle', 'saga/saga', 'shop_8d1d0896d357295e844ae9bb5568b0a2', '{"state":"middle"}', 'running', 'vm:14071:9106d760bf85', 1, 3, NULL, 1799544284924, 1799544284928);
INSERT INTO public.saga_run VALUES ('tcc-done', 'tcc/tcc', 'shop_be9d014744788d5cc10e4c29c71a441b', '{"state":"done"}', 'completed', '', 1, 5, NULL, 1799544284930, 1799544284937);
INSERT INTO public.saga_run VALUES ('tcc-parked', 'tcc/tcc', 'shop_90794d4d3c3b564c01b29eb46bfa3151', '{"state":"parked"}', 'parked', '', 1, 6, '{"branch":"book","operation":"confirm","code":"saga-failed","message":"out of paper"}', 1799544284940, 1799544284955);
INSERT INTO public.saga_run VALUES ('tcc-middle', 'tcc/tcc', 'shop_77ec268e205abcd2343e76c96d4e4983', '{"state":"middle"}', 'running', 'vm:14071:9106d760bf85', 1, 4, NULL, 1799544284959, 1799544284967);
INSERT INTO public.saga_run VALUES ('three-done', 'three-phase/three', 'shop_02bbc6c0e0be37e29608f9b839c9b48b', '{"state":"done"}', 'completed', '', 1, 7, NULL, 1799544284975, 1799544284984);
INSERT INTO public.saga_run VALUES ('three-parked', 'three-phase/three', 'shop_6e328a9838f0dfe0b8c50d85eb5357fc', '{"state":"parked"}', 'parked', '', 1, 8, '{"branch":"book","operation":"do-commit","code":"saga-failed","message":"out of paper"}', 1799544284988, 1799544285000);
INSERT INTO public.saga_run VALUES ('three-middle', 'three-phase/three', 'shop_59454d84779c82eec341c0e7bfde7223', '{"state":"middle"}', 'running', 'vm:14071:9106d760bf85', 1, 6, NULL, 1799544285002, 1799544285009);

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

ALTER TABLE ONLY headrace.headrace_stale
    ADD CONSTRAINT headrace_stale_pkey PRIMARY KEY (place);

ALTER TABLE ONLY public.saga_barrier
    ADD CONSTRAINT saga_barrier_pkey PRIMARY KEY (gid, branch, operation);

ALTER TABLE ONLY public.saga_owner
    ADD CONSTRAINT saga_owner_pkey PRIMARY KEY (owner);

ALTER TABLE ONLY public.saga_record
    ADD CONSTRAINT saga_record_pkey PRIMARY KEY (id, seq);

ALTER TABLE ONLY public.saga_run
    ADD CONSTRAINT saga_run_pkey PRIMARY KEY (id);

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

CREATE INDEX saga_barrier_at ON public.saga_barrier USING btree (at);

CREATE INDEX saga_run_open ON public.saga_run USING btree (status, owner, changed_at);

