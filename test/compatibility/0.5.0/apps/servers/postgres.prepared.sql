begin;
select from headrace.headrace_epoch for share;
INSERT INTO headrace.headrace_branch VALUES ('j26h7aqq3e5s_n_26fl2bpho3oz_fso9m3_1', 'stock', true, '2027-01-10 01:39:24.03111+00');
INSERT INTO public.moves VALUES (11, 'e', -1);
prepare transaction 'j26h7aqq3e5s_n_26fl2bpho3oz_fso9m3_1.stock';
