begin;
select from public.headrace_partition for share;
INSERT INTO public.headrace_branch VALUES ('jih9spz2znoz_n_2fjps2in1_ro5hnc_1', 'stock', true, '2026-12-25 21:56:53.230759+00');
INSERT INTO public.moves VALUES (11, 'e', -1);
prepare transaction 'jih9spz2znoz_n_2fjps2in1_ro5hnc_1.stock';
