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

CREATE FUNCTION public.headrace_stamp() RETURNS void
    LANGUAGE sql
    SET search_path TO ''
    AS $$$$;

COMMENT ON FUNCTION public.headrace_stamp() IS 'Lets headrace migrate notice that its tables were dropped. OID 16552';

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

CREATE TABLE public.note (
    "position" bigint NOT NULL,
    member text NOT NULL,
    text text NOT NULL,
    due_at bigint
);

INSERT INTO headrace.headrace_decision VALUES ('claim_7qf0fe', 'abort', '["j73m482v1eqm"]', 1577664001022);

INSERT INTO headrace.headrace_follow_up VALUES (11, '', 1581724800000, NULL, 'note.write', '{"lane":"","command":"note.write","tenant":"default","id":"rXuppGAEvb9LCmEuTleDqd.0","caller":"","input":"{\"member\":\"ann\",\"text\":\"due\"}","cause":{"command":"note.send","id":"due","position":10},"dueAt":1581724800000,"links":0,"key":"ann","storedAt":1577923200222}');
INSERT INTO headrace.headrace_follow_up VALUES (13, '', 1581724800000, 'due:bob', 'note.write', '{"lane":"","name":"due:bob","command":"note.write","tenant":"default","id":"6B3nfaItHeATkw_WFX0Do-.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"due\"}","cause":{"command":"note.send","id":"due-named","position":12},"dueAt":1581724800000,"links":0,"key":"bob","storedAt":1577923200260}');
INSERT INTO headrace.headrace_follow_up VALUES (15, '', 1739577600000, 'far:ann', 'note.write', '{"lane":"","name":"far:ann","command":"note.write","tenant":"default","id":"gY63qzpFvyrTVNf5GnVzyk.0","caller":"","input":"{\"member\":\"ann\",\"text\":\"far\"}","cause":{"command":"note.send","id":"far","position":14},"dueAt":1739577600000,"links":0,"key":"ann","storedAt":1577923200284}');
INSERT INTO headrace.headrace_follow_up VALUES (17, '', 1739577600000, 'far:bob', 'note.write', '{"lane":"","name":"far:bob","command":"note.write","tenant":"default","id":"fQhdF-onxDpIFcJVDMLBa_.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"cancelled by a command\"}","cause":{"command":"note.send","id":"cancelled","position":16},"dueAt":1739577600000,"links":0,"key":"bob","storedAt":1577923200296}');
INSERT INTO headrace.headrace_follow_up VALUES (19, '', 1739577600000, 'far:cy', 'note.write', '{"lane":"","name":"far:cy","command":"note.write","tenant":"default","id":"Wcb9wXOvU2Vd0Shh8H2Blr.0","caller":"","input":"{\"member\":\"cy\",\"text\":\"cancelled by an operator\"}","cause":{"command":"note.send","id":"removed","position":18},"dueAt":1739577600000,"links":0,"key":"cy","storedAt":1577923200331}');
INSERT INTO headrace.headrace_follow_up VALUES (21, '', 1739577600000, 'far:dee', 'note.write', '{"lane":"","name":"far:dee","command":"note.write","tenant":"default","id":"wqy3ANVe7gaYkjfxOjPrcg.0","caller":"","input":"{\"member\":\"dee\",\"text\":\"replaced\"}","cause":{"command":"note.send","id":"replaced","position":20},"dueAt":1739577600000,"links":0,"key":"dee","storedAt":1577923200360}');
INSERT INTO headrace.headrace_follow_up VALUES (23, 'note.mail', 1577972949293, NULL, 'note.mail', '{"lane":"note.mail","command":"note.mail","tenant":"default","id":"IaILazBVNBL3RFApj2PJrM.0","caller":"","input":"{\"member\":\"eve\",\"text\":\"failed\"}","cause":{"command":"note.send","id":"failed","position":22},"dueAt":1577923200380,"links":1,"key":"eve","storedAt":1577923200417,"progress":{"retriedMs":49748896,"attempts":1,"starts":0,"lastFailure":{"code":"perform-failed","message":"The mail service is down.","stack":"Error\nat stories/follow-ups/story.ts:25:38"},"isSuspect":false}}');
INSERT INTO headrace.headrace_follow_up VALUES (25, 'note.mail', 0, NULL, 'note.mail', '{"lane":"note.mail","command":"note.mail","tenant":"default","id":"1xGu-Fb4ZvraiG6mn_iOqB.0","caller":"","input":"{\"member\":\"zoë\",\"text\":\"interrupted\"}","cause":{"command":"note.send","id":"interrupted","position":24},"dueAt":1577923200417,"links":1,"key":"zoë","storedAt":1577923200417,"progress":{"retriedMs":0,"attempts":0,"starts":1}}');
INSERT INTO headrace.headrace_follow_up VALUES (27, '', 0, NULL, 'note.write', '{"lane":"","command":"note.write","tenant":"default","id":"qXIXIl_xx2JrM7LBhdpxXM.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"crossing\"}","cause":{"command":"note.send","id":"crossing","position":26},"dueAt":1577923200512,"links":1,"key":"bob","storedAt":1577923200512}');

INSERT INTO headrace.headrace_home VALUES (true, 'diary', '305a5a58-c803-4d7e-b84b-ece1a4f447de', 'ypj5pt48R5kR8-mUZdU6qHN98m9z_EZwOVJG4KtfPXI', 'vm-b36b', '55ff83bc-4ab4-48d7-b152-4d8ce7d5ac50 - 1799544303626@0', 1, 18, 27, 1152, '{"current":3,"spent":[],"listed":[[],[],[],[17,405,1152,1,17,0],[],[],[],[]]}', NULL, false, NULL, NULL, '55ff83bc-4ab4-48d7-b152-4d8ce7d5ac50 - 1799544303626@0', NULL, '[["january",{"":1577833200000," 0 definition":2582591355," 0 from":1546297200000," 0 to":1577833200000}],["february",{"":1548979200000," 0 definition":300491783," 0 from":1548979200000," 0 to":1548979200000}]]', '7728983919108529677/15/16386/postgres_0');

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO headrace.headrace_node VALUES ('vm-b36b', 'ca629a3a-9321-41dc-980c-33ee21faa3f7', 1, 8, '2027-01-10 01:25:15.966281+00', false, '{"host":"127.0.0.1","port":44821,"url":null,"challenge":"2IrdEAmt","repeats":[],"version":"0.5.0","commands":["note.write","note.send","note.cancel"],"queries":["note.list"],"internal":["note.mail"],"seen":0,"fit":true,"sends":false,"pooled":false}');

INSERT INTO headrace.headrace_outcome_3 VALUES (689428236458, 1, 1577664001398, 'note.write/default/first-0', 'committed', '1265881601.2026608377', '{"id":"first-0","command":"note.write","status":"committed","position":1,"result":{"length":5}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (529949975498, 2, 1577664001550, 'note.write/default/first-1', 'committed', '1207521940.1893781180', '{"id":"first-1","command":"note.write","status":"committed","position":2,"result":{"length":5}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (760840666619, 3, 1577664001576, 'note.write/default/first-2', 'committed', '-332406159.-2080204337', '{"id":"first-2","command":"note.write","status":"committed","position":3,"result":{"length":5}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (367148521609, 4, 1577664001595, 'note.write/default/first-3', 'committed', '-2026179584.735971874', '{"id":"first-3","command":"note.write","status":"committed","position":4,"result":{"length":5}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (893592041283, 5, 1577664001627, 'note.write/default/first-4', 'committed', '-100588955.1297166307', '{"id":"first-4","command":"note.write","status":"committed","position":5,"result":{"length":5}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (873503279532, 6, 1577664001651, 'note.write/default/first-5', 'committed', '-1322174524.689227072', '{"id":"first-5","command":"note.write","status":"committed","position":6,"result":{"length":5}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (311039070045, 7, 1577664001674, 'note.write/default/empty', 'rejected', '1202486954.436436695', '{"id":"empty","command":"note.write","status":"rejected","position":7,"code":"text-empty"}');
INSERT INTO headrace.headrace_outcome_3 VALUES (954938242583, 9, 1577923200065, 'note.write/default 8/january@2019-12-31T23:00:00.000Z', 'committed', '447238243.560324695', '{"id":"january@2019-12-31T23:00:00.000Z","command":"note.write","status":"committed","position":9,"result":{"length":9}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (565247819558, 10, 1577923200216, 'note.send/default/due', 'committed', '-1141674839.-58536078', '{"id":"due","command":"note.send","status":"committed","position":10,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (174532872468, 12, 1577923200259, 'note.send/default/due-named', 'committed', '-556532915.2141363766', '{"id":"due-named","command":"note.send","status":"committed","position":12,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (957652830841, 14, 1577923200276, 'note.send/default/far', 'committed', '-912989802.-451020847', '{"id":"far","command":"note.send","status":"committed","position":14,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (147432764846, 16, 1577923200292, 'note.send/default/cancelled', 'committed', '-592763980.-1410164840', '{"id":"cancelled","command":"note.send","status":"committed","position":16,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (108092932685, 18, 1577923200323, 'note.send/default/removed', 'committed', '1077685354.1041080414', '{"id":"removed","command":"note.send","status":"committed","position":18,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (441725268932, 20, 1577923200353, 'note.send/default/replaced', 'committed', '952759895.85669001', '{"id":"replaced","command":"note.send","status":"committed","position":20,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (788420463255, 22, 1577923200380, 'note.send/default/failed', 'committed', '551153816.-110609616', '{"id":"failed","command":"note.send","status":"committed","position":22,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (995763485723, 24, 1577923200417, 'note.send/default/interrupted', 'committed', '1947041549.737336327', '{"id":"interrupted","command":"note.send","status":"committed","position":24,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (1014261090221, 26, 1577923200512, 'note.send/default/crossing', 'committed', '-2976766.-460458417', '{"id":"crossing","command":"note.send","status":"committed","position":26,"result":null}');

INSERT INTO public.note VALUES (1, 'ann', 'first', NULL);
INSERT INTO public.note VALUES (2, 'bob', 'first', NULL);
INSERT INTO public.note VALUES (3, 'cy', 'first', NULL);
INSERT INTO public.note VALUES (4, 'dee', 'first', NULL);
INSERT INTO public.note VALUES (5, 'eve', 'first', NULL);
INSERT INTO public.note VALUES (6, 'zoë', 'first', NULL);
INSERT INTO public.note VALUES (9, 'january', 'scheduled', 1577833200000);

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

ALTER TABLE ONLY public.note
    ADD CONSTRAINT note_pkey PRIMARY KEY ("position");

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

