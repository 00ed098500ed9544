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

CREATE SCHEMA headrace_g1_p0;

CREATE FUNCTION public.headrace_stamp() RETURNS void
    LANGUAGE sql
    SET search_path TO ''
    AS $$$$;

COMMENT ON FUNCTION public.headrace_stamp() IS 'Lets headrace migrate notice that its tables were dropped. OID 17211';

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

CREATE TABLE headrace_g1_p0.headrace_blocked_key (
    key text NOT NULL COLLATE pg_catalog."C",
    retry_at bigint
);

CREATE TABLE headrace_g1_p0.headrace_branch (
    gid text NOT NULL COLLATE pg_catalog."C",
    participant text NOT NULL COLLATE pg_catalog."C",
    committed boolean NOT NULL,
    at timestamp with time zone DEFAULT now() NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p0.headrace_command (
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    parked boolean NOT NULL,
    digest text NOT NULL,
    units bigint NOT NULL,
    entry text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_dead_letter (
    "position" bigint NOT NULL,
    key text NOT NULL COLLATE pg_catalog."C",
    blocks boolean NOT NULL,
    letter text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_decision (
    gid text NOT NULL COLLATE pg_catalog."C",
    verdict text NOT NULL COLLATE pg_catalog."C",
    participants text NOT NULL,
    decided_at bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p0.headrace_epoch (
    deployment text NOT NULL COLLATE pg_catalog."C",
    part bigint NOT NULL,
    epoch bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p0.headrace_event (
    n bigint NOT NULL,
    event text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_follow_up (
    number bigint NOT NULL,
    lane text NOT NULL COLLATE pg_catalog."C",
    due bigint,
    name text COLLATE pg_catalog."C",
    command text NOT NULL,
    body text NOT NULL
)
WITH (vacuum_index_cleanup='on', autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

CREATE TABLE headrace_g1_p0.headrace_home (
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

CREATE TABLE headrace_g1_p0.headrace_id_page (
    outcome_table integer NOT NULL,
    segment integer NOT NULL,
    part integer NOT NULL,
    next integer NOT NULL,
    crc bigint NOT NULL,
    fingerprints text NOT NULL
);
ALTER TABLE ONLY headrace_g1_p0.headrace_id_page ALTER COLUMN fingerprints SET STORAGE EXTERNAL;

CREATE TABLE headrace_g1_p0.headrace_meta (
    name text NOT NULL COLLATE pg_catalog."C",
    value bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p0.headrace_node (
    name text NOT NULL COLLATE pg_catalog."C",
    life text NOT NULL,
    joined bigint NOT NULL,
    beat bigint NOT NULL,
    beat_at timestamp with time zone NOT NULL,
    draining boolean NOT NULL,
    about text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p0.headrace_outcome_0 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_1 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_2 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_3 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_4 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_5 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_6 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_outcome_7 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p0.headrace_stale (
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

INSERT INTO headrace.headrace_decision VALUES ('claim_7qf0fe', 'abort', '["jhbw5n5bn8u5"]', 1799544339143);

INSERT INTO headrace.headrace_home VALUES (true, 'diary (sealed: the app has partitions, which need a later release)', 'a9455dea-fb73-49ee-86d4-7790d7ed5b7d', 'DMZ3ECu42ZSnV6iu2AM0UThuRmRqADjFepNvjSg1FjQ', '(sealed)', '(sealed)', 2, 0, 0, 0, '{"current":3,"spent":[],"listed":[[],[],[],[],[],[],[],[]]}', NULL, true, NULL, NULL, '(sealed)', '{"generation":1,"count":2,"rules":{"note.write":"member","note.mail":"member","note.send":"member","note.cancel":"member"},"secret":"FzHagtT00y36MVbUppa0qEzKViRjIbBz-b26L-S_cMM","schemaPrefix":"headrace","earlierCounts":[],"sealedSchemas":[],"shard":0}', NULL, NULL);

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO headrace.headrace_node VALUES ('vm-a786', '106838fd-4555-4ab3-bb32-a85496ffc622', 1, 22, '2027-01-10 01:25:46.130042+00', false, '{"host":"127.0.0.1","port":0,"url":null,"version":"0.5.0","commands":["note.write","note.send","note.cancel"],"queries":["note.list"],"seen":0,"fit":false,"sends":false,"partitions":{"life":"79b0d9a6-117d-41d5-8757-56312e522555","sequence":95,"joined":1,"generation":1,"mode":"ready","unreachable":[],"processes":[{"partition":0,"state":"owner","epoch":1,"address":{"host":"127.0.0.1","port":40673},"problem":null,"backlog":0,"perSecond":4},{"partition":1,"state":"owner","epoch":1,"address":{"host":"127.0.0.1","port":40865},"problem":null,"backlog":0,"perSecond":3}]},"challenge":"aGLeKfhQ","repeats":[],"pooled":false}');

INSERT INTO headrace_g1_p0.headrace_decision VALUES ('claim_7qf0fe', 'abort', '["jvfnsx9nszt7"]', 1577664001550);

INSERT INTO headrace_g1_p0.headrace_follow_up VALUES (16, '', 1581724800000, 'due:bob', 'note.write', '{"lane":"","name":"due:bob","command":"note.write","tenant":"default","id":"UpZwzRCAK6xLtWJAji7XE3.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"due\"}","cause":{"command":"note.send","id":"due-named","position":14},"dueAt":1581724800000,"links":0,"key":"bob","storedAt":1577923200597}');
INSERT INTO headrace_g1_p0.headrace_follow_up VALUES (20, '', 1739577600000, 'far:bob', 'note.write', '{"lane":"","name":"far:bob","command":"note.write","tenant":"default","id":"i8kJvdLBeXLLvMQrKrxDks.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"cancelled by a command\"}","cause":{"command":"note.send","id":"cancelled","position":18},"dueAt":1739577600000,"links":0,"key":"bob","storedAt":1577923200628}');
INSERT INTO headrace_g1_p0.headrace_follow_up VALUES (24, '', 1739577600000, 'far:cy', 'note.write', '{"lane":"","name":"far:cy","command":"note.write","tenant":"default","id":"tMHw6xUBp2S6jXb8Ct9Jy4.0","caller":"","input":"{\"member\":\"cy\",\"text\":\"cancelled by an operator\"}","cause":{"command":"note.send","id":"removed","position":22},"dueAt":1739577600000,"links":0,"key":"cy","storedAt":1577923200639}');
INSERT INTO headrace_g1_p0.headrace_follow_up VALUES (28, '', 1739577600000, 'far:dee', 'note.write', '{"lane":"","name":"far:dee","command":"note.write","tenant":"default","id":"3sANzgartpz2imN4otULYV.0","caller":"","input":"{\"member\":\"dee\",\"text\":\"replaced\"}","cause":{"command":"note.send","id":"replaced","position":26},"dueAt":1739577600000,"links":0,"key":"dee","storedAt":1577923200654}');
INSERT INTO headrace_g1_p0.headrace_follow_up VALUES (32, 'note.mail', 1577979513314, NULL, 'note.mail', '{"lane":"note.mail","command":"note.mail","tenant":"default","id":"uhQHeLd_Q_XVrayxEXfVat.0","caller":"","input":"{\"member\":\"eve\",\"text\":\"failed\"}","cause":{"command":"note.send","id":"failed","position":30},"dueAt":1577923200676,"links":1,"key":"eve","storedAt":1577923200683,"progress":{"retriedMs":56312634,"attempts":1,"starts":0,"lastFailure":{"code":"perform-failed","message":"The mail service is down.","stack":"Error\nat stories/follow-ups/story.ts:25:38"},"isSuspect":false}}');
INSERT INTO headrace_g1_p0.headrace_follow_up VALUES (34, '', 0, NULL, 'note.write', '{"lane":"","command":"note.write","tenant":"default","id":"sqhWwVug7hzfwq1eJrl2JU.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"crossing\"}","cause":{"command":"note.send","id":"crossing","position":21},"dueAt":1577923200769,"links":1,"key":"bob","storedAt":1577923200785}');

INSERT INTO headrace_g1_p0.headrace_home VALUES (true, 'diary', '72f5dea8-9c4b-486b-9de1-bc823624ef4b', 'xIyNjmUobRpDMCiWnKQKtZ-vlmH9s4y9WSw2MoxF5RU', 'vm-a786', 'a38f2e37-1408-4ee4-83b7-cc44813d9c0d - 1799544303626@0', 1, 14, 34, 1417, '{"current":3,"spent":[],"listed":[[],[],[],[10,531,1308,1,10,0],[],[],[],[]]}', NULL, false, NULL, NULL, 'a38f2e37-1408-4ee4-83b7-cc44813d9c0d - 1799544303626@0', '{"partition":"0 of 2","term":1577664001659,"received":{"1":[1577664001610,23]}}', '[["january",{"":1577833200000," 0 definition":2582591355," 0 from":1546297200000," 0 to":1577833200000}]]', '7728983919108529677/15/17381/shards_0');

INSERT INTO headrace_g1_p0.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace_g1_p0.headrace_meta VALUES ('home', 4);

INSERT INTO headrace_g1_p0.headrace_node VALUES ('vm-a786', '106838fd-4555-4ab3-bb32-a85496ffc622', 1, 10, '2027-01-10 01:25:46.194319+00', false, '{"host":"127.0.0.1","port":40673,"url":null,"challenge":"OQUcj0xl","repeats":[],"version":"0.5.0","commands":["note.write","note.send","note.cancel"],"queries":["note.list"],"internal":["note.mail","headrace:cancel"],"seen":0,"fit":true,"sends":false,"pooled":false}');

INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (1056681731453, 2, 1577664002105, 'note.write/default/first-1', 'committed', '1207521940.1893781180', '{"id":"first-1","command":"note.write","status":"committed","position":2,"result":{"length":5}}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (487217252004, 4, 1577664002140, 'note.write/default/first-2', 'committed', '-332406159.-2080204337', '{"id":"first-2","command":"note.write","status":"committed","position":4,"result":{"length":5}}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (584865820152, 6, 1577664002162, 'note.write/default/first-3', 'committed', '-2026179584.735971874', '{"id":"first-3","command":"note.write","status":"committed","position":6,"result":{"length":5}}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (627282604896, 8, 1577664002171, 'note.write/default/first-4', 'committed', '-100588955.1297166307', '{"id":"first-4","command":"note.write","status":"committed","position":8,"result":{"length":5}}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (483283770739, 12, 1577923200494, 'note.write/default 10/january@2019-12-31T23:00:00.000Z', 'committed', '447238243.560324695', '{"id":"january@2019-12-31T23:00:00.000Z","command":"note.write","status":"committed","position":12,"result":{"length":9}}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (390198283870, 14, 1577923200596, 'note.send/default/due-named', 'committed', '-556532915.2141363766', '{"id":"due-named","command":"note.send","status":"committed","position":14,"result":null}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (1079882716549, 18, 1577923200628, 'note.send/default/cancelled', 'committed', '-592763980.-1410164840', '{"id":"cancelled","command":"note.send","status":"committed","position":18,"result":null}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (447972674805, 22, 1577923200639, 'note.send/default/removed', 'committed', '1077685354.1041080414', '{"id":"removed","command":"note.send","status":"committed","position":22,"result":null}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (649254922327, 26, 1577923200654, 'note.send/default/replaced', 'committed', '952759895.85669001', '{"id":"replaced","command":"note.send","status":"committed","position":26,"result":null}');
INSERT INTO headrace_g1_p0.headrace_outcome_3 VALUES (28594821163, 30, 1577923200676, 'note.send/default/failed', 'committed', '551153816.-110609616', '{"id":"failed","command":"note.send","status":"committed","position":30,"result":null}');

INSERT INTO public.note VALUES (2, 'bob', 'first', NULL);
INSERT INTO public.note VALUES (4, 'cy', 'first', NULL);
INSERT INTO public.note VALUES (6, 'dee', 'first', NULL);
INSERT INTO public.note VALUES (8, 'eve', 'first', NULL);
INSERT INTO public.note VALUES (12, 'january', 'scheduled', 1577833200000);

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

ALTER TABLE ONLY headrace_g1_p0.headrace_blocked_key
    ADD CONSTRAINT headrace_blocked_key_pkey PRIMARY KEY (key);

ALTER TABLE ONLY headrace_g1_p0.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY headrace_g1_p0.headrace_command
    ADD CONSTRAINT headrace_command_id_key UNIQUE (id);

ALTER TABLE ONLY headrace_g1_p0.headrace_command
    ADD CONSTRAINT headrace_command_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY headrace_g1_p0.headrace_dead_letter
    ADD CONSTRAINT headrace_dead_letter_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY headrace_g1_p0.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY headrace_g1_p0.headrace_epoch
    ADD CONSTRAINT headrace_epoch_key PRIMARY KEY (deployment, part);

ALTER TABLE ONLY headrace_g1_p0.headrace_event
    ADD CONSTRAINT headrace_event_pkey PRIMARY KEY (n);

ALTER TABLE ONLY headrace_g1_p0.headrace_follow_up
    ADD CONSTRAINT headrace_follow_up_pkey PRIMARY KEY (number);

ALTER TABLE ONLY headrace_g1_p0.headrace_home
    ADD CONSTRAINT headrace_home_pkey PRIMARY KEY (one);

ALTER TABLE ONLY headrace_g1_p0.headrace_id_page
    ADD CONSTRAINT headrace_id_page_pkey PRIMARY KEY (outcome_table, segment, part);

ALTER TABLE ONLY headrace_g1_p0.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace_g1_p0.headrace_node
    ADD CONSTRAINT headrace_node_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_0
    ADD CONSTRAINT headrace_outcome_0_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_1
    ADD CONSTRAINT headrace_outcome_1_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_2
    ADD CONSTRAINT headrace_outcome_2_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_3
    ADD CONSTRAINT headrace_outcome_3_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_4
    ADD CONSTRAINT headrace_outcome_4_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_5
    ADD CONSTRAINT headrace_outcome_5_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_6
    ADD CONSTRAINT headrace_outcome_6_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p0.headrace_outcome_7
    ADD CONSTRAINT headrace_outcome_7_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p0.headrace_stale
    ADD CONSTRAINT headrace_stale_pkey PRIMARY KEY (place);

ALTER TABLE ONLY public.note
    ADD CONSTRAINT note_pkey PRIMARY KEY ("position");

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

CREATE INDEX headrace_command_parked ON headrace_g1_p0.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace_g1_p0.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace_g1_p0.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace_g1_p0.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace_g1_p0.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace_g1_p0.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

