CREATE TABLE public.holdfast_inbox (
    consumer text NOT NULL,
    topic text NOT NULL,
    part integer NOT NULL,
    off bigint NOT NULL,
    append_us bigint NOT NULL,
    at timestamp with time zone NOT NULL
);
CREATE TABLE public.holdfast_outbox (
    id bigint NOT NULL,
    token bytea NOT NULL,
    topic text NOT NULL,
    rkey bytea,
    body bytea NOT NULL,
    headers bytea NOT NULL,
    created_us bigint NOT NULL,
    failed text
);
ALTER TABLE public.holdfast_outbox ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.holdfast_outbox_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 2, 1700000000000002, '2027-01-05 14:08:39.42783+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 3, 1700000000000003, '2027-01-05 14:08:39.428016+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 4, 1700000000000004, '2027-01-05 14:08:39.428183+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 5, 1700000000000005, '2027-01-05 14:08:39.428408+00');
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (1, '\x1fe6a6f5dc1c4cfc88176002b1142b6d', 'orders', NULL, '\x706c61696e', '\x90', 1799158119421871, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (2, '\x64ca448c509248fabbfb99c04fdc0fde', 'orders', '\xfe', '\x00ff', '\x9292a161c4013192a161c401ff', 1799158119423996, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (3, '\xb1e721b526334c6aaa3aac95e4a0987d', 'orders', '\x6b', '\x6461746564', '\x9192a162c40132', 1700000000000000, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (4, '\x6f726465722d31', 'orders', '\x6b', '\x6e616d6564', '\x90', 1799158119424387, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (5, '\xe234daf6e8f641c9817276f6520aadbe', 'orders', NULL, '\x747261636564', '\x9192a163c40133', 1799158119424599, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (6, '\xc038801c90a74de380fdb584eddab0a0', 'orders', NULL, '\x736574206173696465', '\x90', 1799158119424783, 'too large');
SELECT pg_catalog.setval('public.holdfast_outbox_id_seq', 6, true);
ALTER TABLE ONLY public.holdfast_inbox
    ADD CONSTRAINT holdfast_inbox_pkey PRIMARY KEY (consumer, topic, part, off, append_us);
ALTER TABLE ONLY public.holdfast_outbox
    ADD CONSTRAINT holdfast_outbox_pkey PRIMARY KEY (id);
CREATE INDEX holdfast_outbox_id_idx ON public.holdfast_outbox USING btree (id) WHERE (failed IS NULL);
