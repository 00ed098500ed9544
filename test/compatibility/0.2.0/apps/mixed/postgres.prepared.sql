begin;
select from public.headrace_epoch for share;
INSERT INTO public.headrace_branch VALUES ('jfj4lfotes1y_n_2anq9vmd1_fso9m3_1', 'orders', true, '2026-12-25 21:56:30.859849+00');
INSERT INTO public.orders VALUES (11, 'decided', 'default');
prepare transaction 'jfj4lfotes1y_n_2anq9vmd1_fso9m3_1.orders';
