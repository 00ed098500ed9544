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

INSERT INTO public.headrace_blocked_key VALUES ('"b"', NULL);
INSERT INTO public.headrace_blocked_key VALUES ('"d"', 1577836854429);
INSERT INTO public.headrace_blocked_key VALUES ('"e"', 0);

INSERT INTO public.headrace_command VALUES (6, 'order.buy/default/behind-1', '"b"', true, '212115831.880659679', 21, '{"position":6,"key":"b","id":"order.buy/default/behind-1","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"b\",\"units\":2}","digest":"212115831.880659679","acceptedAt":1577836804723,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO public.headrace_command VALUES (7, 'order.buy/default/behind-2', '"b"', true, '-810828385.175957773', 21, '{"position":7,"key":"b","id":"order.buy/default/behind-2","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"b\",\"units\":3}","digest":"-810828385.175957773","acceptedAt":1577836804733,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO public.headrace_command VALUES (8, 'order.book/default/retried', '"d"', true, '-1616079462.247452513', 21, '{"position":8,"key":"d","id":"order.book/default/retried","command":"order.book","tenant":"default","caller":"","input":"{\"sku\":\"d\",\"units\":1}","digest":"-1616079462.247452513","acceptedAt":1577836804740,"attempts":1,"kills":0,"suspect":false}');
INSERT INTO public.headrace_command VALUES (9, 'order.buy/default/after-retry', '"d"', true, '-572962139.-1666037527', 21, '{"position":9,"key":"d","id":"order.buy/default/after-retry","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"d\",\"units\":2}","digest":"-572962139.-1666037527","acceptedAt":1577836804746,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO public.headrace_command VALUES (12, 'order.buy/default/waiting-1', '"e"', true, '1412576714.206933688', 21, '{"position":12,"key":"e","id":"order.buy/default/waiting-1","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"e\",\"units\":2}","digest":"1412576714.206933688","acceptedAt":1577836805255,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO public.headrace_command VALUES (13, 'order.buy/default/waiting-2', '"e"', true, '517324194.-1195538577', 21, '{"position":13,"key":"e","id":"order.buy/default/waiting-2","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"e\",\"units\":3}","digest":"517324194.-1195538577","acceptedAt":1577836805255,"attempts":0,"kills":0,"suspect":false}');
INSERT INTO public.headrace_command VALUES (14, 'order.buy/default/waiting-3', '"e"', true, '-303866700.-263328507', 21, '{"position":14,"key":"e","id":"order.buy/default/waiting-3","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"e\",\"units\":4}","digest":"-303866700.-263328507","acceptedAt":1577836805255,"attempts":0,"kills":0,"suspect":false}');

INSERT INTO public.headrace_dead_letter VALUES (4, '"b"', true, '{"position":4,"key":"b","id":"order.buy/default/dead","command":"order.buy","tenant":"default","caller":"","input":"{\"sku\":\"b\",\"units\":1}","digest":"-1301087955.-956443523","acceptedAt":1577836800208,"attempts":1,"kills":0,"code":"handler-failed","message":"dead fails","diedAt":1577836800213,"blocks":true}');
INSERT INTO public.headrace_dead_letter VALUES (5, '"c"', false, '{"position":5,"key":"c","id":"order.gift/default/skipped","command":"order.gift","tenant":"default","caller":"","input":"{\"sku\":\"c\",\"units\":1}","digest":"137619070.-1231462990","acceptedAt":1577836800216,"attempts":1,"kills":0,"code":"handler-failed","message":"skipped fails","diedAt":1577836800220,"blocks":false}');

INSERT INTO public.headrace_decision VALUES ('claim_aq0b2i', 'abort', '["jb19fnxd7s3d"]', 1577836800126);

INSERT INTO public.headrace_event VALUES (1, '{"topic":"placed","key":"e","id":"9jYm_AGremP3KJ3p8Juv6K.0","headers":"{}","body":"{\"id\":\"decided\"}","at":1577836800316}');

INSERT INTO public.headrace_home VALUES (true, 'shop', '9ff22d8c-6e8b-4b37-aef1-e25183cf0af9', '2oFRO7ZmNdWVzj5TrEC2mQFEE8lqwa1sFXXQC6wDt8c', 'vm-0535', '00e39f94-6ee7-4be6-85a7-1f5ec45073ea', 2, 22, 14, 5297, '{"current":0,"tables":[{"count":6,"since":39,"until":5297},{"count":0,"since":0,"until":0},{"count":0,"since":0,"until":0}]}', NULL, false, NULL, NULL);

INSERT INTO public.headrace_meta VALUES ('tables', 1);

INSERT INTO public.headrace_node VALUES ('vm-bc96', 'c278f4d5-ff8b-47fb-8d25-7e1d44f3a8e0', 1, 28, '2026-12-25 21:56:13.689746+00', false, '{"host":"127.0.0.1","port":42023,"url":null,"version":"0.1.0","commands":["order.buy","order.gift","order.book"],"seen":0,"pooled":false}');
INSERT INTO public.headrace_node VALUES ('vm-0535', '1e442ed0-cf5d-4b8f-8ee4-6c481a5b43c1', 2, 2, '2026-12-25 21:56:16.103515+00', false, '{"host":"127.0.0.1","port":44987,"url":null,"version":"0.1.0","commands":["order.buy","order.gift","order.book"],"seen":0,"pooled":false}');

INSERT INTO public.headrace_outcome_0 VALUES ('order.buy/default/sold', 'committed', '-721812487.-2111138866', '{"id":"sold","command":"order.buy","status":"committed","position":1,"result":{"left":8}}', 1, 1577836800170);
INSERT INTO public.headrace_outcome_0 VALUES ('order.buy/default/refused', 'rejected', '2046681966.2052739460', '{"id":"refused","command":"order.buy","status":"rejected","position":2,"code":"sold-out"}', 2, 1577836800195);
INSERT INTO public.headrace_outcome_0 VALUES ('order.buy/acme/acme', 'committed', '51561151.480793508', '{"id":"acme","command":"order.buy","status":"committed","position":3,"result":{"left":7}}', 3, 1577836800204);
INSERT INTO public.headrace_outcome_0 VALUES ('order.buy/default/dead', 'failed', '-1301087955.-956443523', '{"id":"dead","command":"order.buy","status":"failed","position":4,"code":"handler-failed","detail":"The code of the app failed. Its operator finds the reason under 4."}', 4, 1577836800213);
INSERT INTO public.headrace_outcome_0 VALUES ('order.gift/default/skipped', 'failed', '137619070.-1231462990', '{"id":"skipped","command":"order.gift","status":"failed","position":5,"code":"handler-failed","detail":"The code of the app failed. Its operator finds the reason under 5."}', 5, 1577836800220);
INSERT INTO public.headrace_outcome_0 VALUES ('order.buy/default/decided', 'committed', '787831622.-1206637382', '{"id":"decided","command":"order.buy","status":"committed","position":11,"result":{"left":9}}', 11, 1577836800315);

INSERT INTO public.moves VALUES (1, 'a', -2);
INSERT INTO public.moves VALUES (3, 'a', -1);
INSERT INTO public.moves VALUES (11, 'e', -1);

INSERT INTO public.orders VALUES (1, 'sold', 'default');
INSERT INTO public.orders VALUES (3, 'acme', 'acme');
INSERT INTO public.orders VALUES (11, 'decided', 'default');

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

