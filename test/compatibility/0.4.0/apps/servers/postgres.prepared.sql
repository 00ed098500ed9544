begin;
select from headrace.headrace_epoch for share;
INSERT INTO headrace.headrace_branch VALUES ('jcrl3qn10kek_n_2bcsatwovged_fso9m3_1', 'stock', true, '2027-01-02 18:45:00.323852+00');
INSERT INTO public.moves VALUES (11, 'e', -1);
prepare transaction 'jcrl3qn10kek_n_2bcsatwovged_fso9m3_1.stock';
