/**
 * Runs pinned seeds of the test with a second writer (race.ts) on database servers. Each seed has detected the fault that
 * its name excludes, in commit 2721a7ba. After a change of workload.ts, pin seeds that still fail on that commit.
 */
import { describe, expect, it } from 'vitest'
import { serverMissing } from '../../support/dev-servers/servers.ts'
import { skipSuffix } from '../../crash/disk.ts'
import { startRace } from './race.ts'

const pinned = {
  postgres: [
    ['a command that runs again after a timeout reads current rows', 56],
    ['the lock of a parent row protects a later read', 9],
    ['no update of a missing row is lost under Promise.all in a command with SQL', 58],
    ['no update of a missing row is lost in a table with a trigger', 138],
    ['no update of a missing row is lost with a char(n) key', 842],
    ['a row that another writer replaces never reads as missing', 43],
    ['an add without a read reaches a row that another writer replaces', 155],
    ['watched queries that share a key end with their own current results', 5],
  ],
  mariadb: [
    ['a command that runs again after a timeout reads current rows', 56],
    ['the lock of a parent row protects a later read', 97],
    ["a table write reaches a row that the handler's SQL has inserted", 28],
  ],
} as const

/** Each of these seeds fails if `find` takes no lock, skips the check of a row for which it has waited, or reuses a read from before a lock. */
const pinnedLists = {
  postgres: [
    ['a limited list locks its rows', 2],
    ['a limited list stays right if a row changes while it waits', 18],
    ['the lock of a parent row protects a later list or count', 69],
  ],
  mariadb: [['a limited list locks its rows', 14]],
} as const

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`with a second writer${skipSuffix(missing)}`, () => {
    for (const [name, seed] of pinned[engine]) it(name, async () => expect(await (await startRace(engine)).failureAt(seed)).toBeNull())
    for (const [name, seed] of pinnedLists[engine])
      it(name, async () => expect(await (await startRace(engine)).failureAt(seed, 'lists')).toBeNull())
  })
})
