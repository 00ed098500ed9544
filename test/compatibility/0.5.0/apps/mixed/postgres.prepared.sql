begin;
select from headrace.headrace_epoch for share;
INSERT INTO headrace.headrace_branch VALUES ('jvjvw6b3yte2_n_25kjavzjeyp0_fso9m3_1', 'orders', true, '2027-01-10 01:39:17.131775+00');
INSERT INTO public.orders VALUES (11, 'decided', 'default');
prepare transaction 'jvjvw6b3yte2_n_25kjavzjeyp0_fso9m3_1.orders';
