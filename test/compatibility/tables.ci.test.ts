/**
 * Checks that this build still creates the tables that each release created on database servers, with all of their
 * columns. `surface.ci.test.ts` checks the rest of the public API.
 */
import { beforeAll, describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { root } from '../structure/tree.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { releases } from './releases.ts'
import { complaints } from './surface/exceptions.ts'
import { factBreaks, type Facts, factsOf } from './surface/facts.ts'
import { recorded } from './surface/recorded.ts'

const missing = [serverMissing('postgres') ?? [], serverMissing('mariadb') ?? []].flat()

describe.skipIf(missing.length > 0)(['tables in PostgreSQL and MySQL', ...missing].join('; '), () => {
  let today: Facts
  beforeAll(async () => {
    today = await factsOf(root, await newDatabase('postgres'), await newDatabase('mariadb'))
  })

  test.each(releases)('still include all tables and columns of %s', (release) => {
    const { facts, exceptions } = recorded(release).servers
    expect(complaints(release, factBreaks(facts, today), exceptions).join('\n')).toBe('')
  })
})
