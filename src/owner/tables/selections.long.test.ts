/** Tests `find` and `count` on PostgreSQL, MySQL and MariaDB. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { accept, table } from '../../entries/index.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { selectionsOn } from '../../../test/support/owner/tables/selection-conformance.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`selections${skipSuffix(missing)}`, () => selectionsOn(engine))
})

const missing = serverMissing('mariadb')
it.skipIf(missing !== null)(`a read-ahead does not answer a cursor that MariaDB refuses${skipSuffix(missing)}`, async () => {
  const { handle } = await openDatabase('mariadb', 'create table note (id integer primary key, n integer, body blob)')
  const shop = await startSteps({ notes: table(handle, 'note').key('id') })
  const steps = Array.from({ length: 10 }, (_, n): Step => {
    const after = { n, body: new Uint8Array(n === 9 ? 2_000 : 1), id: 1 }
    return async ({ notes }) => accept(await notes.find({}, { orderBy: { n: 'asc', body: 'asc' }, limit: 1, after }))
  })
  expect(await shop.batch(...steps)).toEqual([...Array(9).fill([]), expect.stringContaining('only its first 255')])
})
