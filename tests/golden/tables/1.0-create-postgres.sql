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
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 2, 1700000000000002, '2027-01-05 14:09:16.596056+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 3, 1700000000000003, '2027-01-05 14:09:16.596502+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 4, 1700000000000004, '2027-01-05 14:09:16.596916+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 7, 1700000000000007, '2027-01-05 14:09:16.597516+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 5, 1700000000000005, '2027-01-05 14:09:16.597821+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', -1, 1, 1700000000000001, '2027-01-05 14:09:16.612227+00');
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (1, '\xfa2703794be4401b9c2f3ebcc3cc4279', 'orders', NULL, '\x706c61696e', '\x90', 1799158156583683, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (2, '\x10af908355304814bf2c9adf4529b9f6', 'orders', '\xfe', '\x00ff', '\x9292a161c4013192a161c401ff', 1799158156587627, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (3, '\x31d0910b08c948cf9a22719a047fabc3', 'orders', '\x6b', '\x6461746564', '\x9292a162c4013292b6686f6c64666173742d6f7574626f782d7075742d7573c41031373939313538313536353931373331', 1700000000000000, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (4, '\x6f726465722d31', 'orders', '\x6b', '\x6e616d6564', '\x90', 1799158156591999, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (5, '\xbeceeed8985c402cb346d190f2ca92fd', 'orders', NULL, '\x747261636564', '\x9392a163c4013392b6686f6c64666173742d6f7574626f782d7075742d7573c4103137393931353831353635393232363392ab7472616365706172656e74c43730302d30303030303030303030303030303030303030303030303030303030306162632d303030303030303030303030306465662d3031', 1799158156592263, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (6, '\x5b6b72a60f31486fbc38c6629afbd065', 'orders', NULL, '\x736574206173696465', '\x90', 1799158156592549, 'too large');
SELECT pg_catalog.setval('public.holdfast_outbox_id_seq', 6, true);
ALTER TABLE ONLY public.holdfast_inbox
    ADD CONSTRAINT holdfast_inbox_pkey PRIMARY KEY (consumer, topic, part, off, append_us);
ALTER TABLE ONLY public.holdfast_outbox
    ADD CONSTRAINT holdfast_outbox_pkey PRIMARY KEY (id);
CREATE INDEX holdfast_outbox_id_idx ON public.holdfast_outbox USING btree (id) WHERE (failed IS NULL);
