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
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 2, 1700000000000002, '2027-01-05 14:08:55.627832+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 3, 1700000000000003, '2027-01-05 14:08:55.635395+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 4, 1700000000000004, '2027-01-05 14:08:55.641334+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 7, 1700000000000007, '2027-01-05 14:08:55.643941+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 5, 1700000000000005, '2027-01-05 14:08:55.644226+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', -1, 1, 1700000000000001, '2027-01-05 14:08:55.652283+00');
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (1, '\xc24fb440ce8d43d48716cb36ef35aef0', 'orders', NULL, '\x706c61696e', '\x90', 1799158135612901, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (2, '\x419a2dc7761b4688ba555074cae3abcd', 'orders', '\xfe', '\x00ff', '\x9292a161c4013192a161c401ff', 1799158135615037, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (3, '\x390c9c6fcc65422d83f38c97b0cac26a', 'orders', '\x6b', '\x6461746564', '\x9292a162c4013292b6686f6c64666173742d6f7574626f782d7075742d7573c41031373939313538313335363137373031', 1700000000000000, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (4, '\x6f726465722d31', 'orders', '\x6b', '\x6e616d6564', '\x90', 1799158135619455, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (5, '\xa7e1b01b1e32435c9df621e34b98e25a', 'orders', NULL, '\x747261636564', '\x9192a163c40133', 1799158135619758, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (6, '\x6326e7229af8435291d0df6447dd8d6d', 'orders', NULL, '\x736574206173696465', '\x90', 1799158135619995, 'too large');
SELECT pg_catalog.setval('public.holdfast_outbox_id_seq', 6, true);
ALTER TABLE ONLY public.holdfast_inbox
    ADD CONSTRAINT holdfast_inbox_pkey PRIMARY KEY (consumer, topic, part, off, append_us);
ALTER TABLE ONLY public.holdfast_outbox
    ADD CONSTRAINT holdfast_outbox_pkey PRIMARY KEY (id);
CREATE INDEX holdfast_outbox_id_idx ON public.holdfast_outbox USING btree (id) WHERE (failed IS NULL);
