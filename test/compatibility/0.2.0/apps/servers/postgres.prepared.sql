begin;
select from public.headrace_epoch for share;
INSERT INTO public.headrace_branch VALUES ('j33opsytken8_n_2qdt9xc7y_fso9m3_1', 'stock', true, '2026-12-25 21:56:47.742409+00');
INSERT INTO public.moves VALUES (11, 'e', -1);
prepare transaction 'j33opsytken8_n_2qdt9xc7y_fso9m3_1.stock';
