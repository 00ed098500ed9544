import { expect, it } from 'vitest'
import { guardedByChecks } from './time-defaults.ts'

it.each([
  ['created', "CHECK ((what = ANY (ARRAY['it''s'::text, 'created'::text])))", false],
  ['created', "CHECK ((mail ~ '^.*@.*$'::text))", false],
  ['time', "CHECK ((due > '2000-01-01'::timestamp(3) with time zone))", false],
  ['created', 'CREATE INDEX recent ON post USING btree (created) WHERE (id > 0)', false],
  ['created', `CHECK ("it's" <> '' and created < "isn't")`, true],
  ['created', "CHECK (`a` <> 'it\\'s' and `created` < `b` and `c` <> '')", true],
  ['created', "check (a > 0 /* it's */ and created < b and c <> '')", true],
])('tells whether %s is guarded by %s', (column, check, isGuarded) => {
  expect(guardedByChecks([{ column, parts: [], stepUs: 1, isGuarded: false }], [check], false)).toMatchObject([{ isGuarded }])
})

it('keeps the other times behind the clock if only a running clock is checked', () => {
  const defaults = ['created', 'logged'].map((column) => ({ column, parts: [], stepUs: 1, isGuarded: false }))
  expect(guardedByChecks(defaults, ['CHECK (logged < due)'], false, (column) => column === 'logged')).toMatchObject([
    { column: 'created', isGuarded: true },
  ])
})
