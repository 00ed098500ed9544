begin;
select from public.headrace_partition for share;
INSERT INTO public.headrace_branch VALUES ('jilkpivp2h8h_n_2jx9yhct5_ro5hnc_1', 'stock', true, '2026-12-25 21:56:21.268085+00');
INSERT INTO public.moves VALUES (11, 'e', -1);
INSERT INTO public.orders VALUES (11, 'decided', 'default');
prepare transaction 'jilkpivp2h8h_n_2jx9yhct5_ro5hnc_1.stock';
