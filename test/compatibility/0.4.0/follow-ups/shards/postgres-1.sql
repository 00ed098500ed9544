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

CREATE SCHEMA headrace_g1_p1;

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

CREATE TABLE headrace_g1_p1.headrace_blocked_key (
    key text NOT NULL COLLATE pg_catalog."C",
    retry_at bigint
);

CREATE TABLE headrace_g1_p1.headrace_branch (
    gid text NOT NULL COLLATE pg_catalog."C",
    participant text NOT NULL COLLATE pg_catalog."C",
    committed boolean NOT NULL,
    at timestamp with time zone DEFAULT now() NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p1.headrace_command (
    "position" bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    parked boolean NOT NULL,
    digest text NOT NULL,
    units bigint NOT NULL,
    entry text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_dead_letter (
    "position" bigint NOT NULL,
    key text NOT NULL COLLATE pg_catalog."C",
    blocks boolean NOT NULL,
    letter text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_decision (
    gid text NOT NULL COLLATE pg_catalog."C",
    verdict text NOT NULL COLLATE pg_catalog."C",
    participants text NOT NULL,
    decided_at bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p1.headrace_epoch (
    deployment text NOT NULL COLLATE pg_catalog."C",
    part bigint NOT NULL,
    epoch bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p1.headrace_event (
    n bigint NOT NULL,
    event text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_follow_up (
    number bigint NOT NULL,
    lane text NOT NULL COLLATE pg_catalog."C",
    due bigint,
    name text COLLATE pg_catalog."C",
    command text NOT NULL,
    body text NOT NULL
)
WITH (vacuum_index_cleanup='on', autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='1000');

CREATE TABLE headrace_g1_p1.headrace_home (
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

CREATE TABLE headrace_g1_p1.headrace_id_page (
    outcome_table integer NOT NULL,
    segment integer NOT NULL,
    part integer NOT NULL,
    next integer NOT NULL,
    crc bigint NOT NULL,
    fingerprints text NOT NULL
);
ALTER TABLE ONLY headrace_g1_p1.headrace_id_page ALTER COLUMN fingerprints SET STORAGE EXTERNAL;

CREATE TABLE headrace_g1_p1.headrace_meta (
    name text NOT NULL COLLATE pg_catalog."C",
    value bigint NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p1.headrace_node (
    name text NOT NULL COLLATE pg_catalog."C",
    life text NOT NULL,
    joined bigint NOT NULL,
    beat bigint NOT NULL,
    beat_at timestamp with time zone NOT NULL,
    draining boolean NOT NULL,
    about text NOT NULL
)
WITH (fillfactor='50');

CREATE TABLE headrace_g1_p1.headrace_outcome_0 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_1 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_2 (
    id text NOT NULL COLLATE pg_catalog."C",
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_3 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_4 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_5 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_6 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_outcome_7 (
    locator bigint NOT NULL,
    "position" bigint NOT NULL,
    at bigint NOT NULL,
    id text NOT NULL,
    status text NOT NULL,
    digest text NOT NULL,
    body text NOT NULL
);

CREATE TABLE headrace_g1_p1.headrace_stale (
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

INSERT INTO headrace.headrace_decision VALUES ('claim_7qf0fe', 'abort', '["j2kmmiqjyu0s"]', 1798915608836);

INSERT INTO headrace.headrace_home VALUES (true, 'diary (sealed: the app has partitions, which need a later release)', 'f3aa9c5e-9744-4984-bffc-94273943077c', 'y3Y_rLg7b0HV3fSVhWCnbda0ih6tIdVn7_vxiWvueO4', '(sealed)', '(sealed)', 2, 0, 0, 0, '{"current":3,"spent":[],"listed":[[],[],[],[],[],[],[],[]]}', NULL, true, NULL, NULL, '(sealed)', '{"generation":1,"count":2,"rules":{"note.write":"member","note.mail":"member","note.send":"member","note.cancel":"member"},"secret":"J4C-KR5DDwSvehT0DHqr5DcUT9xRNEeR1Ez3euLXAss","schemaPrefix":"headrace","earlierCounts":[],"sealedSchemas":[],"shard":1}', NULL, NULL);

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO headrace.headrace_node VALUES ('vm-ae8d', '7079b746-1b7d-4289-a661-781d9ac2408b', 1, 26, '2027-01-02 18:46:57.680395+00', false, '{"host":"127.0.0.1","port":0,"url":null,"version":"0.4.0","commands":["note.write","note.send","note.cancel"],"queries":["note.list"],"seen":0,"fit":false,"sends":false,"partitions":{"life":"55902ac0-2469-4220-90fd-e24ba348d4e7","sequence":117,"joined":1,"generation":1,"mode":"ready","unreachable":[],"processes":[{"partition":0,"state":"owner","epoch":1,"address":{"host":"127.0.0.1","port":44605},"problem":null,"backlog":0,"perSecond":4},{"partition":1,"state":"owner","epoch":1,"address":{"host":"127.0.0.1","port":40293},"problem":null,"backlog":0,"perSecond":3}]},"challenge":"-IX7WFbF","repeats":[],"pooled":false}');

INSERT INTO headrace_g1_p1.headrace_decision VALUES ('claim_7qf0fe', 'abort', '["jnwov67kwyj5"]', 1577664001641);

INSERT INTO headrace_g1_p1.headrace_follow_up VALUES (11, '', 1581724800000, NULL, 'note.write', '{"lane":"","command":"note.write","tenant":"default","id":"6VxEmMPy35aHNo3rz57dfb.0","caller":"","input":"{\"member\":\"ann\",\"text\":\"due\"}","cause":{"command":"note.send","id":"due","position":9},"dueAt":1581724800000,"links":0,"key":"ann","storedAt":1577923200468}');
INSERT INTO headrace_g1_p1.headrace_follow_up VALUES (15, '', 1739577600000, 'far:ann', 'note.write', '{"lane":"","name":"far:ann","command":"note.write","tenant":"default","id":"tVFIJkeeo3mcQ46omSbUOn.0","caller":"","input":"{\"member\":\"ann\",\"text\":\"far\"}","cause":{"command":"note.send","id":"far","position":13},"dueAt":1739577600000,"links":0,"key":"ann","storedAt":1577923200513}');
INSERT INTO headrace_g1_p1.headrace_follow_up VALUES (19, 'note.mail', 0, NULL, 'note.mail', '{"lane":"note.mail","command":"note.mail","tenant":"default","id":"2Wd8Veqv_2i-tqepJlkacR.0","caller":"","input":"{\"member\":\"zoë\",\"text\":\"interrupted\"}","cause":{"command":"note.send","id":"interrupted","position":17},"dueAt":1577923200638,"links":1,"key":"zoë","storedAt":1577923200641,"progress":{"retriedMs":0,"attempts":0,"starts":1}}');
INSERT INTO headrace_g1_p1.headrace_follow_up VALUES (23, '>0', 0, NULL, 'note.write', '{"lane":">0","command":"note.write","tenant":"default","id":"sqhWwVug7hzfwq1eJrl2JU.0","caller":"","input":"{\"member\":\"bob\",\"text\":\"crossing\"}","cause":{"command":"note.send","id":"crossing","position":21},"dueAt":1577923200702,"links":1,"key":"bob","storedAt":1577923200703,"term":1577664002061}');

INSERT INTO headrace_g1_p1.headrace_home VALUES (true, 'diary', '3bd5d581-cbbb-4040-b9e3-938938fea6d1', '5mNE1LsUNouWrYLObvrYo0C9ZzRPOM-wHggDAmoN7VA', 'vm-ae8d', 'e26bdaba-b325-4e12-a175-027360209d5c - 1798915564213@0', 1, 8, 23, 1555, '{"current":3,"spent":[],"listed":[[],[],[],[7,485,1554,1,7,0],[],[],[],[]]}', NULL, false, NULL, NULL, 'e26bdaba-b325-4e12-a175-027360209d5c - 1798915564213@0', '{"partition":"1 of 2","term":1577664002061,"received":{}}', '[["february",{"":1548979200000," 0 definition":300491783," 0 from":1548979200000," 0 to":1548979200000}]]', '7726283505955081169/15/17537/shards_1');

INSERT INTO headrace_g1_p1.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace_g1_p1.headrace_meta VALUES ('home', 4);

INSERT INTO headrace_g1_p1.headrace_node VALUES ('vm-ae8d', '7079b746-1b7d-4289-a661-781d9ac2408b', 1, 11, '2027-01-02 18:46:57.484535+00', false, '{"host":"127.0.0.1","port":40293,"url":null,"challenge":"uSaztFSp","repeats":[],"version":"0.4.0","commands":["note.write","note.send","note.cancel"],"queries":["note.list"],"internal":["note.mail"],"seen":0,"fit":true,"sends":false,"pooled":false}');

INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (982436026861, 3, 1577664002269, 'note.write/default/first-0', 'committed', '1265881601.2026608377', '{"id":"first-0","command":"note.write","status":"committed","position":3,"result":{"length":5}}');
INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (681764337710, 5, 1577664002612, 'note.write/default/first-5', 'committed', '-1322174524.689227072', '{"id":"first-5","command":"note.write","status":"committed","position":5,"result":{"length":5}}');
INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (1068998902453, 7, 1577664002639, 'note.write/default/empty', 'rejected', '1202486954.436436695', '{"id":"empty","command":"note.write","status":"rejected","position":7,"code":"text-empty"}');
INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (562257907379, 9, 1577923200459, 'note.send/default/due', 'committed', '-1141674839.-58536078', '{"id":"due","command":"note.send","status":"committed","position":9,"result":null}');
INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (703542455847, 13, 1577923200511, 'note.send/default/far', 'committed', '-912989802.-451020847', '{"id":"far","command":"note.send","status":"committed","position":13,"result":null}');
INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (613452121177, 17, 1577923200638, 'note.send/default/interrupted', 'committed', '1947041549.737336327', '{"id":"interrupted","command":"note.send","status":"committed","position":17,"result":null}');
INSERT INTO headrace_g1_p1.headrace_outcome_3 VALUES (1681964779, 21, 1577923200702, 'note.send/default/crossing', 'committed', '-2976766.-460458417', '{"id":"crossing","command":"note.send","status":"committed","position":21,"result":null}');

INSERT INTO public.note VALUES (3, 'ann', 'first', NULL);
INSERT INTO public.note VALUES (5, 'zoë', 'first', NULL);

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

ALTER TABLE ONLY headrace_g1_p1.headrace_blocked_key
    ADD CONSTRAINT headrace_blocked_key_pkey PRIMARY KEY (key);

ALTER TABLE ONLY headrace_g1_p1.headrace_branch
    ADD CONSTRAINT headrace_branch_key PRIMARY KEY (gid, participant);

ALTER TABLE ONLY headrace_g1_p1.headrace_command
    ADD CONSTRAINT headrace_command_id_key UNIQUE (id);

ALTER TABLE ONLY headrace_g1_p1.headrace_command
    ADD CONSTRAINT headrace_command_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY headrace_g1_p1.headrace_dead_letter
    ADD CONSTRAINT headrace_dead_letter_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY headrace_g1_p1.headrace_decision
    ADD CONSTRAINT headrace_decision_key PRIMARY KEY (gid);

ALTER TABLE ONLY headrace_g1_p1.headrace_epoch
    ADD CONSTRAINT headrace_epoch_key PRIMARY KEY (deployment, part);

ALTER TABLE ONLY headrace_g1_p1.headrace_event
    ADD CONSTRAINT headrace_event_pkey PRIMARY KEY (n);

ALTER TABLE ONLY headrace_g1_p1.headrace_follow_up
    ADD CONSTRAINT headrace_follow_up_pkey PRIMARY KEY (number);

ALTER TABLE ONLY headrace_g1_p1.headrace_home
    ADD CONSTRAINT headrace_home_pkey PRIMARY KEY (one);

ALTER TABLE ONLY headrace_g1_p1.headrace_id_page
    ADD CONSTRAINT headrace_id_page_pkey PRIMARY KEY (outcome_table, segment, part);

ALTER TABLE ONLY headrace_g1_p1.headrace_meta
    ADD CONSTRAINT headrace_meta_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace_g1_p1.headrace_node
    ADD CONSTRAINT headrace_node_pkey PRIMARY KEY (name);

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_0
    ADD CONSTRAINT headrace_outcome_0_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_1
    ADD CONSTRAINT headrace_outcome_1_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_2
    ADD CONSTRAINT headrace_outcome_2_pkey PRIMARY KEY (id);

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_3
    ADD CONSTRAINT headrace_outcome_3_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_4
    ADD CONSTRAINT headrace_outcome_4_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_5
    ADD CONSTRAINT headrace_outcome_5_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_6
    ADD CONSTRAINT headrace_outcome_6_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p1.headrace_outcome_7
    ADD CONSTRAINT headrace_outcome_7_pkey PRIMARY KEY (locator, "position");

ALTER TABLE ONLY headrace_g1_p1.headrace_stale
    ADD CONSTRAINT headrace_stale_pkey PRIMARY KEY (place);

ALTER TABLE ONLY public.note
    ADD CONSTRAINT note_pkey PRIMARY KEY ("position");

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

CREATE INDEX headrace_command_parked ON headrace_g1_p1.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace_g1_p1.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace_g1_p1.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace_g1_p1.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace_g1_p1.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace_g1_p1.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

