begin;
select from public.headrace_partition for share;
INSERT INTO public.headrace_branch VALUES ('jno06do4fxml_n_2h99noa76_ro5hnc_1', 'orders', true, '2026-12-25 21:56:35.962907+00');
INSERT INTO public.orders VALUES (11, 'decided', 'default');
prepare transaction 'jno06do4fxml_n_2h99noa76_ro5hnc_1.orders';
