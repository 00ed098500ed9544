begin;
select from headrace.headrace_epoch for share;
INSERT INTO headrace.headrace_branch VALUES ('j18ab7ujhyhq_n_1hu0734gh7w5_fso9m3_1', 'orders', true, '2026-12-30 02:21:17.065061+00');
INSERT INTO public.orders VALUES (11, 'decided', 'default');
prepare transaction 'j18ab7ujhyhq_n_1hu0734gh7w5_fso9m3_1.orders';
