/**
 * Checks that this build still creates the tables that each release created on database servers, with all of their
 * columns. `surface.ci.test.ts` checks the rest of the public API.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { root } from '../structure/tree.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { releases } from './releases.ts'
import { complaints } from './surface/exceptions.ts'
import { factBreaks, type Facts, factsIn, factsOf } from './surface/facts.ts'

/** New databases get the current form of these tables. `parts/transactions.ci.test.ts` shows that the form of 0.1.0 still opens. */
const replacedSinceFirstRelease = [
  'table headrace_partition in PostgreSQL: is missing',
  'table headrace_partition in MySQL: is missing',
  'table headrace_branch in MySQL: columns lack ending',
]

const missing = [serverMissing('postgres') ?? [], serverMissing('mariadb') ?? []].flat()

describe.skipIf(missing.length > 0)(['tables in PostgreSQL and MySQL', ...missing].join('; '), () => {
  let today: Facts
  beforeAll(async () => {
    today = await factsOf(root, await newDatabase('postgres'), await newDatabase('mariadb'))
  })

  test.each(releases)('still include all tables and columns of %s', (release) => {
    const facts = factsIn(readFileSync(join(import.meta.dirname, release, 'server-tables.txt'), 'utf8'))
    const exceptions = release === '0.1.0' ? replacedSinceFirstRelease : []
    expect(complaints(release, factBreaks(facts, today), exceptions).join('\n')).toBe('')
  })
})
