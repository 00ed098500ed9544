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

COMMENT ON FUNCTION public.headrace_stamp() IS 'Lets headrace migrate notice that its tables were dropped. OID 16554';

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

INSERT INTO headrace.headrace_blocked_key VALUES ('"b"', NULL);
INSERT INTO headrace.headrace_blocked_key VALUES ('"d"', 1577836860547);

INSERT INTO headrace.headrace_command VALUES (6, 'order.buy/default/behind-1', '"b"', true, '212115831.880659679', 21, '{"position":6,"key":"b","id":"order.buy/default/behind-1","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"b\",\"units\":2}","digest":"212115831.880659679","acceptedAt":1577836804964,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO headrace.headrace_command VALUES (7, 'order.buy/default/behind-2', '"b"', true, '-810828385.175957773', 21, '{"position":7,"key":"b","id":"order.buy/default/behind-2","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"b\",\"units\":3}","digest":"-810828385.175957773","acceptedAt":1577836805004,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO headrace.headrace_command VALUES (8, 'order.book/default/retried', '"d"', true, '-1616079462.247452513', 21, '{"position":8,"key":"d","id":"order.book/default/retried","command":"order.book","tenant":"default","caller":"","input":"{\"sku\":\"d\",\"units\":1}","digest":"-1616079462.247452513","acceptedAt":1577836805059,"attempts":1,"kills":0,"suspect":false}');
INSERT INTO headrace.headrace_command VALUES (9, 'order.buy/default/after-retry', '"d"', true, '-572962139.-1666037527', 21, '{"position":9,"key":"d","id":"order.buy/default/after-retry","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"d\",\"units\":2}","digest":"-572962139.-1666037527","acceptedAt":1577836805114,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO headrace.headrace_command VALUES (12, 'order.buy/default/waiting-1', '"e"', false, '1412576714.206933688', 21, '{"position":12,"key":"e","id":"order.buy/default/waiting-1","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"e\",\"units\":2}","digest":"1412576714.206933688","acceptedAt":1577836805632,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO headrace.headrace_command VALUES (13, 'order.buy/default/waiting-2', '"e"', false, '517324194.-1195538577', 21, '{"position":13,"key":"e","id":"order.buy/default/waiting-2","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"e\",\"units\":3}","digest":"517324194.-1195538577","acceptedAt":1577836805632,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO headrace.headrace_command VALUES (14, 'order.buy/default/waiting-3', '"e"', false, '-303866700.-263328507', 21, '{"position":14,"key":"e","id":"order.buy/default/waiting-3","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"e\",\"units\":4}","digest":"-303866700.-263328507","acceptedAt":1577836805633,"attempts":0,"kills":0,"suspect":false}');

INSERT INTO headrace.headrace_dead_letter VALUES (4, '"b"', true, '{"position":4,"key":"b","id":"order.buy/default/dead","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"b\",\"units\":1}","digest":"-1301087955.-956443523","acceptedAt":1577836800422,"attempts":1,"kills":0,"code":"handler-failed","message":"dead fails","stack":"Error\nat before (stories/apps/story.ts:18:58)\nat run (stories/apps/shop.ts:40:13)","diedAt":1577836800434,"blocks":true}');
INSERT INTO headrace.headrace_dead_letter VALUES (5, '"c"', false, '{"position":5,"key":"c","id":"order.gift/default/skipped","command":"order.gift","tenant":"default","caller":"","input":"{\"sku\":\"c\",\"units\":1}","digest":"137619070.-1231462990","acceptedAt":1577836800444,"attempts":1,"kills":0,"code":"handler-failed","message":"skipped fails","stack":"Error\nat before (stories/apps/story.ts:18:58)\nat run (stories/apps/shop.ts:40:13)","diedAt":1577836800459,"blocks":false}');

INSERT INTO headrace.headrace_decision VALUES ('claim_aq0b2i', 'abort', '["jq2gw5sbebup"]', 1577836800142);

INSERT INTO headrace.headrace_event VALUES (1, '{"topic":"placed","key":"e","id":"9jYm_AGremP3KJ3p8Juv6K.0","headers":"{}","body":"{\"id\":\"decided\"}","at":1577836800541}');

INSERT INTO headrace.headrace_home VALUES (true, 'shop', 'daf94a8c-710d-45be-8378-60a5f9095e81', 'EI72Ss2pIbp-Ix1zBiFaXbz-Pej7rfV4GZ5YSW-KLEw', 'vm-2f05', 'f3d1f326-a68e-4f87-a416-7dc2395ed5e0 - 1799545141548@0', 2, 20, 14, 5765, '{"current":4,"spent":[],"listed":[[],[],[],[5,146,303,1,5,1],[1,5757,5757,1,1,0],[],[],[]]}', NULL, false, NULL, NULL, 'f3d1f326-a68e-4f87-a416-7dc2395ed5e0 - 1799545141548@0', NULL, NULL, NULL);

INSERT INTO headrace.headrace_id_page VALUES (3, 0, 0, 1024, 333400952, 'vSrUPe7JS4DCVd9mTorG0brCOtH8I2ab3w==');

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO headrace.headrace_node VALUES ('vm-c9db', '6837145a-3e61-4060-a4c5-c3821f11f1ae', 1, 29, '2027-01-10 01:39:09.300352+00', false, '{"host":"127.0.0.1","port":43901,"url":null,"challenge":"jsY0iXBt","repeats":[],"version":"0.5.0","commands":["order.buy","order.gift","order.book"],"queries":["order.all"],"seen":0,"fit":true,"sends":false,"pooled":false}');
INSERT INTO headrace.headrace_node VALUES ('vm-2f05', 'f5b29e6f-781c-496f-90c7-e1b0a558b2ea', 2, 4, '2027-01-10 01:39:11.35823+00', false, '{"host":"127.0.0.1","port":39567,"url":null,"challenge":"jp-LrZ6r","repeats":["jsY0iXBt"],"version":"0.5.0","commands":["order.buy","order.gift","order.book"],"queries":["order.all"],"seen":18,"fit":true,"sends":false,"pooled":false}');

INSERT INTO headrace.headrace_outcome_3 VALUES (900781456081, 1, 1577836800299, 'order.buy/default/sold', 'committed', '-721812487.-2111138866', '{"id":"sold","command":"order.buy","status":"committed","position":1,"result":{"left":8}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (864555156053, 2, 1577836800363, 'order.buy/default/refused', 'rejected', '2046681966.2052739460', '{"id":"refused","command":"order.buy","status":"rejected","position":2,"code":"sold-out"}');
INSERT INTO headrace.headrace_outcome_3 VALUES (1082925685727, 3, 1577836800406, 'order.buy/acme/acme', 'committed', '51561151.480793508', '{"id":"acme","command":"order.buy","status":"committed","position":3,"result":{"left":7}}');
INSERT INTO headrace.headrace_outcome_3 VALUES (959494130374, 4, 1577836800434, 'order.buy/default/dead', 'failed', '-1301087955.-956443523', '{"id":"dead","command":"order.buy","status":"failed","position":4,"code":"handler-failed","detail":"The app''s code failed. An operator can find the reason in the dead letter at position 4."}');
INSERT INTO headrace.headrace_outcome_3 VALUES (812467371502, 5, 1577836800459, 'order.gift/default/skipped', 'failed', '137619070.-1231462990', '{"id":"skipped","command":"order.gift","status":"failed","position":5,"code":"handler-failed","detail":"The app''s code failed. An operator can find the reason in the dead letter at position 5."}');

INSERT INTO headrace.headrace_outcome_4 VALUES (779064485103, 11, 1577836800541, 'order.buy/default/decided', 'committed', '787831622.-1206637382', '{"id":"decided","command":"order.buy","status":"committed","position":11,"result":{"left":9}}');

INSERT INTO public.moves VALUES (1, 'a', -2);
INSERT INTO public.moves VALUES (3, 'a', -1);
INSERT INTO public.moves VALUES (11, 'e', -1);

INSERT INTO public.orders VALUES (1, 'sold', 'default');
INSERT INTO public.orders VALUES (3, 'acme', 'acme');
INSERT INTO public.orders VALUES (11, 'decided', 'default');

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

ALTER TABLE ONLY public.moves
    ADD CONSTRAINT moves_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY public.orders
    ADD CONSTRAINT orders_pkey PRIMARY KEY ("position");

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

