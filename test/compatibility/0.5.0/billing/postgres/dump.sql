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

COMMENT ON FUNCTION public.headrace_stamp() IS 'Lets headrace migrate notice that its tables were dropped. OID 16556';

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

CREATE TABLE public.charge (
    "position" bigint NOT NULL,
    card character varying(64) NOT NULL,
    result character varying(200) NOT NULL
);

CREATE TABLE public.invoice (
    id integer NOT NULL,
    cents integer NOT NULL
);

CREATE SEQUENCE public.invoice_id_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

ALTER SEQUENCE public.invoice_id_seq OWNED BY public.invoice.id;

ALTER TABLE ONLY public.invoice ALTER COLUMN id SET DEFAULT nextval('public.invoice_id_seq'::regclass);

INSERT INTO headrace.headrace_decision VALUES ('claim_xcz494', 'abort', '["j7vp8vdz9s8l"]', 1577836800253);

INSERT INTO headrace.headrace_follow_up VALUES (5, 'card.charge', 1579478400000, NULL, 'card.charge', '{"lane":"card.charge","command":"card.charge","tenant":"default","id":"7wjqnYrYUUakz4ecxXJVAe.0","caller":"","input":"{\"card\":\"busy\"}","cause":{"command":"card.pay","id":"f2f6f9d5-31fd-4697-bf4c-bc1e3e1dfc85","position":4},"dueAt":1577836800462,"links":1,"key":"busy","storedAt":1577836800473,"progress":{"retriedMs":1641599531,"attempts":1,"starts":0,"lastFailure":{"code":"perform-failed","message":"The bank is busy.","stack":"Error\nat stories/billing/story.ts:20:55\nat perform (stories/billing/billing.ts:52:30)"},"isSuspect":false}}');
INSERT INTO headrace.headrace_follow_up VALUES (8, '', 0, NULL, 'card.charge', '{"lane":"","command":"card.charge","tenant":"default","id":"pTciv5eRp-sjWb3fRhVzp9.0","caller":"","input":"{\"card\":\"broken\"}","cause":{"command":"card.pay","id":"68435aef-6920-4f22-8f7f-6f32f4a9bc63","position":6},"dueAt":1577836800535,"links":1,"key":"broken","storedAt":1577836800558,"progress":{"retriedMs":5,"attempts":2,"starts":0,"lastFailure":{"code":"perform-failed","message":"The card is broken.","stack":"Error\nat stories/billing/story.ts:21:9\nat perform (stories/billing/billing.ts:52:30)"},"isSuspect":false},"failure":{"code":"perform-failed","message":"The card is broken.","stack":"Error\nat stories/billing/story.ts:21:9\nat perform (stories/billing/billing.ts:52:30)"},"performError":{"code":"perform-failed","message":"The card is broken.","stack":"Error\nat stories/billing/story.ts:21:9\nat perform (stories/billing/billing.ts:52:30)","attempts":2}}');

INSERT INTO headrace.headrace_home VALUES (true, 'billing', 'd559f09c-3b7a-421a-a0e9-2109e91c3e35', 'oGkgCgeR3Qb7o9vcMT35j_KKcKw1ZRUzJXZp7DXnGXM', 'vm-a150', '63c45cad-2c08-4ce6-9398-711696b7af7b - 1799544256422@0', 1, 9, 8, 297, '{"current":3,"spent":[],"listed":[[],[],[],[5,162,274,1,5,0],[],[],[],[]]}', NULL, false, NULL, NULL, '63c45cad-2c08-4ce6-9398-711696b7af7b - 1799544256422@0', NULL, NULL, '7728983726165796738/15/16385/postgres');

INSERT INTO headrace.headrace_meta VALUES ('tables', 1);
INSERT INTO headrace.headrace_meta VALUES ('home', 4);

INSERT INTO headrace.headrace_node VALUES ('vm-a150', '99e12050-5e02-4a29-955e-cfdc46c24ff3', 1, 3, '2027-01-10 01:24:18.550171+00', false, '{"host":"127.0.0.1","port":39865,"url":null,"challenge":"YttLJ-9Q","repeats":[],"version":"0.5.0","commands":["invoice.issue","card.pay"],"queries":["charge.list"],"internal":["card.charge"],"seen":0,"fit":true,"sends":false,"pooled":false}');

INSERT INTO headrace.headrace_outcome_3 VALUES (504762206394, 1, 1577836800418, 'invoice.issue/default/428faea4-b60a-4921-8070-aaac653d8776', 'committed', '-866899409.-791484558', '{"id":"428faea4-b60a-4921-8070-aaac653d8776","command":"invoice.issue","status":"committed","position":1,"result":1}');
INSERT INTO headrace.headrace_outcome_3 VALUES (1019091439543, 2, 1577836800448, 'invoice.issue/default/cd778ac2-ac6e-4d05-9b7c-985d88d31205', 'rejected', '-223303703.-1703302115', '{"id":"cd778ac2-ac6e-4d05-9b7c-985d88d31205","command":"invoice.issue","status":"rejected","position":2,"code":"cents-zero","detail":"2"}');
INSERT INTO headrace.headrace_outcome_3 VALUES (1025573372663, 3, 1577836800455, 'invoice.issue/default/471c0a46-9af0-445a-a798-c865860c66e8', 'rejected', '-223303703.-1703302115', '{"id":"471c0a46-9af0-445a-a798-c865860c66e8","command":"invoice.issue","status":"rejected","position":3,"code":"cents-zero","detail":"3"}');
INSERT INTO headrace.headrace_outcome_3 VALUES (884788216312, 4, 1577836800462, 'card.pay/default/f2f6f9d5-31fd-4697-bf4c-bc1e3e1dfc85', 'committed', '628942440.2065006562', '{"id":"f2f6f9d5-31fd-4697-bf4c-bc1e3e1dfc85","command":"card.pay","status":"committed","position":4,"result":null}');
INSERT INTO headrace.headrace_outcome_3 VALUES (708536637069, 6, 1577836800535, 'card.pay/default/68435aef-6920-4f22-8f7f-6f32f4a9bc63', 'committed', '-1701105299.1491434761', '{"id":"68435aef-6920-4f22-8f7f-6f32f4a9bc63","command":"card.pay","status":"committed","position":6,"result":null}');

INSERT INTO public.invoice VALUES (1, 500);

SELECT pg_catalog.setval('public.invoice_id_seq', 3, true);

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

ALTER TABLE ONLY public.charge
    ADD CONSTRAINT charge_pkey PRIMARY KEY ("position");

ALTER TABLE ONLY public.invoice
    ADD CONSTRAINT invoice_pkey PRIMARY KEY (id);

CREATE INDEX headrace_command_parked ON headrace.headrace_command USING btree (key, "position") WHERE parked;

CREATE INDEX headrace_command_ready ON headrace.headrace_command USING btree ((("position" + 0))) WHERE (NOT parked);

CREATE INDEX headrace_dead_letter_blocking ON headrace.headrace_dead_letter USING btree (key, "position") WHERE blocks;

CREATE INDEX headrace_event_dead ON headrace.headrace_event USING btree (((n + 0))) WHERE (substr(event, 1, 11) = '{"refusal":'::text);

CREATE INDEX headrace_follow_up_due ON headrace.headrace_follow_up USING btree (lane, due, ((number + 0)));

CREATE UNIQUE INDEX headrace_follow_up_name ON headrace.headrace_follow_up USING btree (name) WHERE (name IS NOT NULL);

