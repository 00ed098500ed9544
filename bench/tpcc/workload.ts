/** The tables of TPC-C, their initial rows, and the totals that must match the acknowledged commands. */
import type { Requests } from '../driver/wrk.ts'
import type { Workload } from '../servers/databases.ts'

const districts = 10
const customersPerDistrict = 3_000
const lastNames = 1_000
const items = 100_000

export const tpccRequests: Requests = {
  WORKLOAD: 'tpcc',
  COMMAND: 'tpcc',
  DISTRICTS: districts,
  CUSTOMERS: customersPerDistrict,
  LAST_NAMES: lastNames,
  ITEMS: items,
}

const districtInfoColumns = Array.from({ length: districts }, (_, index) => `dist_${index + 1}`)
const randomText = (length: number): string => `left(repeat(md5(random()::text), ${Math.ceil(length / 32)}), ${length})`

/**
 * TPC-C's NewOrder and Payment on one warehouse, with the specification's row counts, approximate row sizes and foreign keys.
 * The tables of orders and payments start empty, because neither transaction reads them. An address is a single column.
 */
export const tpcc: Workload = {
  app: new URL('./app.ts', import.meta.url),
  baseline: new URL('./pool.ts', import.meta.url),
  setupSql: `
    create table warehouse (
      w_id integer primary key, name varchar(10) not null, address varchar(71) not null, tax numeric(4, 4) not null,
      ytd numeric(12, 2) not null);
    create table district (
      w_id integer, d_id integer, name varchar(10) not null, address varchar(71) not null, tax numeric(4, 4) not null,
      ytd numeric(12, 2) not null, next_o_id integer not null, primary key (w_id, d_id));
    create table customer (
      w_id integer, d_id integer, c_id integer, first_name varchar(16) not null, last_name varchar(16) not null,
      address varchar(71) not null, credit varchar(2) not null, discount numeric(4, 4) not null, balance numeric(12, 2) not null,
      ytd_payment numeric(12, 2) not null, payment_count integer not null, data varchar(500) not null, primary key (w_id, d_id, c_id));
    create table item (i_id integer primary key, name varchar(24) not null, price numeric(5, 2) not null, data varchar(50) not null);
    create table stock (
      w_id integer, i_id integer, quantity integer not null, ytd integer not null, order_count integer not null, data varchar(50) not null,
      ${districtInfoColumns.map((column) => `${column} varchar(24) not null`).join(', ')}, primary key (w_id, i_id));
    create table orders (
      w_id integer, d_id integer, o_id integer, c_id integer not null, line_count integer not null,
      entered_at timestamptz not null default now(), primary key (w_id, d_id, o_id), foreign key (w_id, d_id, c_id) references customer);
    create table new_order (
      w_id integer, d_id integer, o_id integer, primary key (w_id, d_id, o_id), foreign key (w_id, d_id, o_id) references orders);
    create table order_line (
      w_id integer, d_id integer, o_id integer, number integer, i_id integer not null, quantity integer not null,
      amount numeric(6, 2) not null, dist_info varchar(24) not null, primary key (w_id, d_id, o_id, number),
      foreign key (w_id, d_id, o_id) references orders, foreign key (w_id, i_id) references stock);
    create table history (
      w_id integer not null, d_id integer not null, c_id integer not null, amount numeric(6, 2) not null, data varchar(24) not null,
      paid_at timestamptz not null default now(), foreign key (w_id, d_id, c_id) references customer);

    insert into warehouse values (1, ${randomText(8)}, ${randomText(56)}, 0.1, 0);
    insert into district select 1, n, ${randomText(8)}, ${randomText(56)}, random() * 0.2, 0, 1 from generate_series(1, ${districts}) as n;
    insert into customer
      select 1, d_id, n, ${randomText(12)}, 'name-' || n % ${lastNames}, ${randomText(56)},
        case when random() < 0.1 then 'BC' else 'GC' end, random() * 0.5, 0, 0, 0, ${randomText(400)}
      from district, generate_series(1, ${customersPerDistrict}) as n order by d_id, n;
    insert into item select n, ${randomText(19)}, 1 + random() * 99, ${randomText(38)} from generate_series(1, ${items}) as n;
    insert into stock select 1, i_id, 10 + random() * 90, 0, 0, data, ${districtInfoColumns.map(() => "rpad(name, 24, '-')").join(', ')} from item;

    create index on customer (w_id, d_id, last_name, first_name);
    alter table district add foreign key (w_id) references warehouse;
    alter table customer add foreign key (w_id, d_id) references district;
    alter table stock add foreign key (w_id) references warehouse, add foreign key (i_id) references item`,
  verificationSql: `
    select ordered.count + paid.count as commands,
      (select sum(next_o_id - 1) from district) - ordered.count as order_number_difference,
      (select count(*) from new_order) - ordered.count as new_order_difference,
      lines.count - ordered.lines as line_difference,
      (select sum(ytd) from stock) - lines.units as stock_difference,
      (select sum(ytd) from warehouse) - paid.amount as warehouse_difference,
      (select sum(ytd) from district) - paid.amount as district_difference,
      (select -sum(balance) from customer) - paid.amount as customer_difference
    from (select count(*), sum(line_count) as lines from orders) as ordered,
      (select count(*), sum(quantity) as units from order_line) as lines,
      (select count(*), sum(amount) as amount from history) as paid`,
}
