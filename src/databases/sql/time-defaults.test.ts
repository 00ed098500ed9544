import { expect, it } from 'vitest'
import { clockPlaceholder, digitsIn } from './time-defaults.ts'

const epoch = 'EXTRACT(epoch FROM now())'

it.each([
  ['bigint', `((${epoch} * (1000)::numeric))::bigint`, 3],
  ['bigint', `floor((1000.0 * ${epoch}))`, 3],
  ['bigint', `((${epoch} * (1000)::numeric) - ('1700000000000'::bigint)::numeric)`, 3],
  ['bigint', "(date_part('epoch'::text, (now() + '7 days'::interval)) * (1000)::double precision)", 3],
  ['bigint(20)', '(unix_timestamp(cast(now(6) as datetime(6))) * 1000 + 60 * 1000)', 3],
  ['bigint', `(((1000 * 1000))::numeric * ${epoch})`, null],
  ['bigint', `(((1000)::numeric * (${epoch} - (5)::numeric)) * (1000)::numeric)`, null],
  ['bigint', `((((${epoch} * (1000)::numeric))::bigint << 20) | nextval('s'::regclass))`, null],
  ['bigint(20)', '(5 + 1000 * 1000 * unix_timestamp(sysdate(6)))', null],
  ['bigint', `(${epoch} * '1000000000'::numeric)`, null],
  ['timestamp(3) with time zone', "COALESCE((current_setting('app.now'::text, true))::timestamp with time zone, now())", 3],
  ['timestamp with time zone', "date_trunc('day'::text, now())", null],
  ['timestamp with time zone', 'now()', 6],
])('finds the fractional digits of %s default %s', (type, sql, digits) => {
  expect(digitsIn(type, sql.replace('now()', clockPlaceholder))).toBe(digits)
})
