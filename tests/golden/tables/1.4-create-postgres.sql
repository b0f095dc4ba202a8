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
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 2, 1700000000000002, '2027-01-05 14:09:24.724166+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 3, 1700000000000003, '2027-01-05 14:09:24.724578+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 4, 1700000000000004, '2027-01-05 14:09:24.727929+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 7, 1700000000000007, '2027-01-05 14:09:24.728411+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', 0, 5, 1700000000000005, '2027-01-05 14:09:24.72869+00');
INSERT INTO public.holdfast_inbox VALUES ('billing', 'orders', -1, 1, 1700000000000001, '2027-01-05 14:09:24.752322+00');
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (1, '\xff6866316b3cf9949c194c933a46e42db066dded35466516', 'orders', NULL, '\x706c61696e', '\x90', 1799158164719847, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (2, '\xff6866316b3cf9944b2f56e27a394d49aad39f746a8107a2', 'orders', '\xfe', '\x00ff', '\x9292a161c4013192a161c401ff', 1799158164720589, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (3, '\xff6866316b3cf9943a93b6ee8e0d38a8fb526c03fea0acef', 'orders', '\x6b', '\x6461746564', '\x9292a162c4013292b6686f6c64666173742d6f7574626f782d7075742d7573c41031373939313538313634373230383836', 1700000000000000, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (4, '\x6f726465722d31', 'orders', '\x6b', '\x6e616d6564', '\x90', 1799158164721106, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (5, '\xff6866316b3cf99415011d8d339995afcdc9ee3566f89968', 'orders', NULL, '\x747261636564', '\x9392a163c4013392b6686f6c64666173742d6f7574626f782d7075742d7573c4103137393931353831363437323133323592ab7472616365706172656e74c43730302d30303030303030303030303030303030303030303030303030303030306162632d303030303030303030303030306465662d3031', 1799158164721325, NULL);
INSERT INTO public.holdfast_outbox OVERRIDING SYSTEM VALUE VALUES (6, '\xff6866316b3cf99461702dfd70ca62e8a1122e71c86872c4', 'orders', NULL, '\x736574206173696465', '\x90', 1799158164721564, 'too large');
SELECT pg_catalog.setval('public.holdfast_outbox_id_seq', 6, true);
ALTER TABLE ONLY public.holdfast_inbox
    ADD CONSTRAINT holdfast_inbox_pkey PRIMARY KEY (consumer, topic, part, off, append_us);
ALTER TABLE ONLY public.holdfast_outbox
    ADD CONSTRAINT holdfast_outbox_pkey PRIMARY KEY (id);
CREATE INDEX holdfast_outbox_id_idx ON public.holdfast_outbox USING btree (id) WHERE (failed IS NULL);
