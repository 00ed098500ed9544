import { DatabaseSync } from 'node:sqlite'
import { expect, it, onTestFinished } from 'vitest'
import { queueStatements } from './statements.ts'
import { queueTables } from './tables.ts'

/**
 * The statements that may search a whole index range, because they only read its first entries or count it. Each
 * statement maps to the index that it must use.
 */
const ofRange: Readonly<Record<string, RegExp>> = { lowest: /PRIMARY KEY/, counts: /dead_origin/, deadFirst: /dead_origin/ }
/** Matches a query plan step that searches by more columns than topic, partition and group. */
const narrow = /^SEARCH .*\b(position|id|due|until|n|rowid)[<=>]/

it.each([0, 1, 5_000])('no statement scans or sorts a backlog, after an ANALYZE of %i messages', (count) => {
  const database = new DatabaseSync(':memory:')
  onTestFinished(() => database.close())
  for (const { sql } of queueTables.steps) database.exec(sql)
  database.exec(`create temporary table numbers as with recursive s (i) as (select 1 union all select i + 1 from s limit ${count}) select i from s;
    insert into message (topic, name, partition, position, id, key, headers, body, published_at, origin, due)
      select 1, 'g', 0, i, i, '', '', '', 1, i, nullif(i % 2, 0) from numbers;
    insert into dead select i, 1, 'g', 0, i, i, '', '', '', 1, 1, 0, i, '', '', 1, 1 from numbers;
    insert into status select 1, 'g', i, '', 1 from numbers;
    analyze`)
  const costly = Object.entries(queueStatements).flatMap(([name, sql]) =>
    (database.prepare(`explain query plan ${sql}`).all() as { detail: string }[])
      .filter(({ detail }) => /^(SCAN|SEARCH) (message|dead|status|d|o)\b|TEMP B-TREE/.test(detail))
      .filter(({ detail }) => !narrow.test(detail) && !(detail.startsWith('SEARCH') && ofRange[name]?.test(detail)))
      .map(({ detail }) => `${name}: ${detail}`),
  )
  expect(costly).toEqual([])
})
