begin;
select from headrace.headrace_epoch for share;
INSERT INTO headrace.headrace_branch VALUES ('ja3km9d4bgj2_n_1h07d4duq0wm_fso9m3_1', 'orders', true, '2027-01-02 18:44:33.585371+00');
INSERT INTO public.orders VALUES (11, 'decided', 'default');
prepare transaction 'ja3km9d4bgj2_n_1h07d4duq0wm_fso9m3_1.orders';
