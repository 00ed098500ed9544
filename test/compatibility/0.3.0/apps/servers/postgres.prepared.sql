begin;
select from headrace.headrace_epoch for share;
INSERT INTO headrace.headrace_branch VALUES ('jh926uaizzya_n_1sky3ivty7g9_fso9m3_1', 'stock', true, '2026-12-30 02:21:40.498407+00');
INSERT INTO public.moves VALUES (11, 'e', -1);
prepare transaction 'jh926uaizzya_n_1sky3ivty7g9_fso9m3_1.stock';
